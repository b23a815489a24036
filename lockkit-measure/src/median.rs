//! Summary statistics.

/// A median with its margin of error.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Median {
    /// The median.
    pub value: f64,
    /// The margin of error: two standard errors, estimated from the spread of the samples. This
    /// approximates a 95% confidence interval under constant machine load.
    pub margin_of_error: f64,
}

/// For a normal distribution, 1.4826 converts the median absolute deviation (MAD) to a standard
/// deviation, and 1.2533 converts the standard error of the mean to that of the median.
const MAD_TO_STANDARD_ERROR: f64 = 1.4826 * 1.2533;

impl Median {
    /// Computes the median of the finite `numbers`, or returns `None` if there are none.
    pub fn of(numbers: impl IntoIterator<Item = f64>) -> Option<Self> {
        let numbers: Vec<f64> = numbers.into_iter().filter(|number| number.is_finite()).collect();
        let value = median(numbers.clone())?;
        let mad = median(numbers.iter().map(|number| (number - value).abs()).collect())?;
        let noise = 2.0 * MAD_TO_STANDARD_ERROR * mad / (numbers.len() as f64).sqrt();
        Some(Self { value, margin_of_error: noise })
    }
}

fn median(mut numbers: Vec<f64>) -> Option<f64> {
    numbers.sort_by(f64::total_cmp);
    let half = numbers.len() / 2;
    let upper = *numbers.get(half)?;
    Some(if numbers.len().is_multiple_of(2) { (numbers[half - 1] + upper) / 2.0 } else { upper })
}

/// Computes Jain's fairness index over the number of grants per client.
///
/// The index is 1 if all shares are equal and 1/n if one client received every grant. Returns
/// `None` if all shares are zero.
pub fn fairness(shares: &[u64]) -> Option<f64> {
    let sum: f64 = shares.iter().map(|share| *share as f64).sum();
    let squares: f64 = shares.iter().map(|share| (*share as f64).powi(2)).sum();
    (squares > 0.0).then(|| sum * sum / (shares.len() as f64 * squares))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_outliers_and_non_finite_values() {
        let median = Median::of([1.0, 2.0, 3.0, 1000.0, f64::NAN]).unwrap();
        assert_eq!(median.value, 2.5);
        assert_eq!(Median::of([f64::INFINITY]), None);
        assert_eq!(Median::of([7.0]).unwrap(), Median { value: 7.0, margin_of_error: 0.0 });
    }

    #[test]
    fn more_rounds_reduce_the_margin_of_error() {
        let noise = |rounds: usize| {
            Median::of((0..rounds).map(|round| 1.0 + (round % 5) as f64 / 10.0))
                .unwrap()
                .margin_of_error
        };
        assert!(noise(10) > 1.9 * noise(40), "{} {}", noise(10), noise(40));
    }

    #[test]
    fn fairness_ranges_from_one_nth_to_one() {
        assert_eq!(fairness(&[5, 5, 5, 5]), Some(1.0));
        assert_eq!(fairness(&[9, 0, 0, 0]), Some(0.25));
        assert_eq!(fairness(&[0, 0]), None);
    }
}
