//! Splits a byte stream into requests and responses.

/// How the proxy splits a stream into frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Redis RESP2 or RESP3 without TLS. A frame is a command, a response or a push message, and is
    /// only forwarded once it is complete.
    Resp,
    /// Any other protocol. A frame is the result of one read, which usually matches one write by
    /// the sender.
    Raw,
}

impl Framing {
    /// Returns the length of the first frame, or `None` if it is incomplete.
    pub(super) fn first(self, bytes: &[u8]) -> Option<usize> {
        match self {
            Self::Resp => resp_end(bytes, 0),
            Self::Raw => (!bytes.is_empty()).then_some(bytes.len()),
        }
    }

    /// Whether a server frame is a push message instead of a response.
    pub(super) fn is_push(self, frame: &[u8]) -> bool {
        self == Self::Resp && frame.first() == Some(&b'>')
    }
}

/// Returns the end offset of the RESP value at offset `at`, or `None` if it is incomplete.
fn resp_end(bytes: &[u8], at: usize) -> Option<usize> {
    let line = bytes.get(at..)?;
    let length = line.windows(2).position(|pair| pair == b"\r\n")?;
    let header_end = at + length + 2;
    // A negative (nil) or non-numeric length counts as zero.
    let number = || -> usize {
        let text = line.get(1..length).and_then(|text| std::str::from_utf8(text).ok());
        text.and_then(|text| text.parse().ok()).unwrap_or(0)
    };
    let is_nil = line.get(1) == Some(&b'-');
    match line.first()? {
        b'$' | b'!' | b'=' if !is_nil => {
            let end = header_end + number() + 2;
            (bytes.len() >= end).then_some(end)
        }
        b'*' | b'~' | b'>' => (0..number()).try_fold(header_end, |at, _| resp_end(bytes, at)),
        b'%' => (0..2 * number()).try_fold(header_end, |at, _| resp_end(bytes, at)),
        // An attribute map is followed by the value that it annotates.
        b'|' => (0..=2 * number()).try_fold(header_end, |at, _| resp_end(bytes, at)),
        _ => Some(header_end),
    }
}

#[cfg(test)]
mod tests {
    use super::Framing;

    #[test]
    fn finds_only_complete_frames() {
        let frames: [&[u8]; 12] = [
            b"+OK\r\n",
            b"-ERR no\r\n",
            b":-5\r\n",
            b"$-1\r\n",
            b"*-1\r\n",
            b"_\r\n",
            b"$4\r\na\r\nb\r\n",
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
            b"*3\r\n*1\r\n:1\r\n$-1\r\n*0\r\n",
            b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nx\r\n",
            b"%1\r\n+a\r\n*1\r\n:1\r\n",
            b"|1\r\n+a\r\n:1\r\n*1\r\n:2\r\n",
        ];
        for frame in frames {
            let shown = frame.escape_ascii().to_string();
            let more = [frame, b"+x"].concat();
            assert_eq!(Framing::Resp.first(&more), Some(frame.len()), "{shown}");
            for end in 0..frame.len() {
                assert_eq!(Framing::Resp.first(&frame[..end]), None, "{shown} up to {end}");
            }
        }
    }
}
