use std::time::Duration;

use super::*;
use proptest::prelude::*;

fn params(url: &str) -> Params {
    ConnectUrl::parse(url).unwrap().into_params()
}

#[test]
fn an_inline_private_key_is_not_echoed() {
    let url = "a://h?tls_cert=/c.pem&tls_key=-----BEGIN%20PRIVATE%20KEY-----%0As3cret";
    let mut params = ConnectUrl::parse(url).unwrap().into_params();
    let error = TlsFiles::read(&mut params, true, "").unwrap_err().to_string();
    assert!(error.contains("name of a PEM file") && !error.contains("s3cret"), "{error}");
}

#[test]
fn only_text_that_resembles_a_url_is_redacted() {
    for (keyword, safe) in [
        ("URL=redis://u:s3cret@h", "URL=redis:…"),
        ("my_user:s3cret@h", "my_user:…"),
        ("redis://h?password=s3cret", "redis:…"),
        ("/data/10:00/x", "/data/10:00/x"),
        ("stock:42", "stock:42"),
    ] {
        assert_eq!(shown(keyword), safe);
    }
}

#[test]
fn splits_scheme_rest_and_parameters() {
    let url = ConnectUrl::parse("SQLite:a b/%C3%A9.db?ttl=5s&x=%26").unwrap();
    assert_eq!((url.scheme(), url.rest()), ("sqlite", "a b/%C3%A9.db"));
    let mut p = url.into_params();
    assert_eq!(p.duration("ttl").unwrap(), Some(Duration::from_secs(5)));
    assert_eq!(p.text("x").unwrap().as_deref(), Some("&"));
    p.finish("sqlite").unwrap();
}

#[test]
fn errors_for_invalid_urls_include_a_remedy() {
    for (url, hint) in [
        ("locks.db", "has no scheme"),
        ("", "is empty"),
        (":x", "begin with a scheme"),
        ("/a:b", "begin with a scheme"),
        ("redis://:pw#1@h", "%23"),
        ("sqlite:x?a=%zz", "%25"),
        ("sqlite:x?a=1&a=2", "given twice"),
        ("redis://u:12?secret@h/0", "%3F"),
        ("redis://u:12?secret=@h/0", "%3F"),
        ("redis://u:12&se?cret%40h/0", "%3F"),
        ("sqlite:x?a b=1", "%26"),
        ("redis://h?password=12&secret", "%26"),
    ] {
        let error = ConnectUrl::parse(url).unwrap_err().to_string();
        assert!(error.contains(hint), "{url}: {error}");
        assert!(!error.contains("cret"), "{url}: {error}");
    }
}

#[test]
fn unknown_parameters_list_the_known_ones() {
    let mut p = params("sqlite:x?tll=5s");
    p.text("ttl").unwrap();
    p.flag("migrate").unwrap();
    let error = p.finish("sqlite").unwrap_err().to_string();
    assert!(error.contains("`tll`") && error.contains("`migrate`, `ttl`"), "{error}");
}

#[test]
fn possible_password_fragments_are_not_printed() {
    let mut p = params("redis://h?password=12&se=cret");
    assert!(!format!("{p:?}").contains("se"));
    p.text("password").unwrap();
    let error = p.finish("redis").unwrap_err().to_string();
    assert!(error.contains("%26") && !error.contains("`se`"), "{error}");
}

#[test]
fn values_are_checked() {
    assert!(params("m:?ttl=5").duration("ttl").is_err());
    assert!(params("m:?ttl=-5s").duration("ttl").is_err());
    assert!(params("m:?ttl=").duration("ttl").is_err());
    assert!(params("m:?n=11").number("n", 1..=10).is_err());
    assert!(params("m:?f=yes").flag("f").is_err());
}

#[test]
fn debug_hides_values() {
    let url = ConnectUrl::parse("redis://user:s3cret@h?password=s3cret").unwrap();
    assert!(!format!("{url:?}").contains("s3cret"));
    assert!(!format!("{:?}", url.into_params()).contains("s3cret"));
}

proptest! {
    #[test]
    fn parsing_never_panics(text in any::<String>()) {
        if let Ok(url) = ConnectUrl::parse(&text) {
            let _ = decode("rest", url.rest());
            let mut p = url.into_params();
            let _ = p.duration("ttl");
            let _ = p.finish("x");
        }
    }

    #[test]
    fn encoded_values_round_trip(value in "\\PC+") {
        let encoded = crate::encoding::encode(&value);
        let mut p = params(&format!("x:?v={encoded}"));
        let read = p.text("v").unwrap();
        prop_assert_eq!(read.as_deref(), Some(value.as_str()));
    }
}
