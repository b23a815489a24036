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
        ("h:6379,Password=s3cret,ssl=True", "h:6379,Password=…"),
        ("host=h password = s3:cret@", "host=h password =…"),
        ("/data/10:00/x", "/data/10:00/x"),
        ("stock:42", "stock:42"),
    ] {
        assert_eq!(redact_input(keyword), safe);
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
fn a_second_query_is_refused() {
    for url in [
        "postgres://h/db?application_name=shop?sslmode=verify-full",
        "postgres://h/db?a=1&b=?options%5Bc%5D=",
        "redis://:s3cret@h?a=b?password=s3cret",
        "redis://h?password=s3&cr=et?s3cret=1",
        "redis://h?password_file=/run/pw?tls=true",
        "etcds://h?tls_key=/key.pem?prefix=a",
        "sqlite:a.db?mode=rwc&?table=t",
        "sqlite:a.db??table=t",
    ] {
        let error = ConnectUrl::parse(url).expect_err("a parameter is swallowed").to_string();
        assert!(error.contains("write `&`") && !error.contains("s3"), "{url}: {error}");
    }
}

#[test]
fn other_question_marks_belong_to_the_value() {
    for (query, name, value) in [
        ("prefix=a%3Fb=c", "prefix", "a?b=c"),
        ("prefix=a?b%3Dc", "prefix", "a?b=c"),
        ("prefix=a?b&ttl=5s", "prefix", "a?b"),
        ("prefix=a?=b", "prefix", "a?=b"),
        ("password=a?b=c", "password", "a?b=c"),
        ("pass=a?b=c", "pass", "a?b=c"),
        ("sentinelPassword=a?b=c", "sentinelPassword", "a?b=c"),
    ] {
        let read = params(&format!("a://h?{query}")).text(name).unwrap();
        assert_eq!(read.as_deref(), Some(value));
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

#[test]
fn passwords_are_split_as_in_the_drivers() {
    for (url, user, password) in [
        ("a://u:a:b@h/db", "u", "a:b"),
        ("a://u@srv:a@b@h/db", "u@srv", "a@b"),
        ("a://u:a%z%40@h", "u", "a%z@"),
        ("a://h:1?username=u@srv&password=a@b", "u@srv", "a@b"),
        ("\u{feff}a://u:p@h\r\n", "u", "p"),
    ] {
        let url = ConnectUrl::parse(url).unwrap();
        let authority = Authority::of(&url).unwrap();
        assert_eq!(authority.addresses(1).unwrap(), [Address { host: "h".into(), port: 1 }]);
        let read = authority.user(&mut url.into_params()).unwrap();
        assert_eq!(read, (Some(user.into()), Some(password.into())));
    }
}

#[test]
fn the_insecure_fragment_is_a_redis_parameter() {
    for url in ["rediss://h/#insecure", "VALKEYS://h?ttl=5s#insecure"] {
        assert_eq!(params(url).flag("tls_insecure").unwrap(), Some(true));
    }
    assert!(ConnectUrl::parse("postgres://h/#insecure").is_err());
}

#[test]
fn aliases_must_agree_and_ignored_parameters_are_suggested() {
    let read = |url| {
        let mut p = params(url);
        p.alias("tls_ca", &["sslrootcert", "ssl-ca"])?;
        p.ignore(&["pgbouncer"]);
        p.refuse(&["sslcrl"], "revocation lists are not checked")?;
        let ca = p.text("tls_ca")?;
        p.finish("a").map(|()| ca)
    };
    for url in ["a:?ssl-ca=x&pgbouncer=true", "a:?tls_ca=x&sslrootcert=x", "a:?tls_ca=x&tls_ca=x"] {
        assert_eq!(read(url).unwrap().as_deref(), Some("x"), "{url}");
    }
    for (url, hint) in [
        ("a:?sslrootcert=x&ssl-ca=y", "also as `ssl-ca`"),
        ("a:?sslcrl=x", "revocation lists"),
        ("a:?pgbuoncer=1", "did you mean `pgbouncer`"),
        ("a:?TLS_CA=x", "did you mean `tls_ca`"),
        ("a:?colour=1", "`colour`; supported"),
    ] {
        let error = read(url).unwrap_err().to_string();
        assert!(error.contains(hint), "{url}: {error}");
    }
}

#[test]
fn foreign_parameters_are_ignored_or_refused_by_value() {
    const TABLE: &[Foreign] = &[
        Foreign::ignored(&["pool_size"]),
        Foreign::refused(&["crl", "crl_dir"], "no revocation"),
        Foreign::refused(&["role"], "no replicas").unless(&["read-write", "false"]),
    ];
    let read = |query| {
        let mut p = params(&format!("a:?{query}"));
        p.screen(TABLE)?;
        p.finish("a")
    };

    for query in ["pool_size=s3cret", "crl=", "role=READ_WRITE", "role=0"] {
        read(query).unwrap();
    }
    for (query, expected) in [
        ("crl_dir=s3cret", "`crl_dir` is not supported: no revocation"),
        ("role=s3cret", "`role` is not supported with this value: no replicas"),
        ("pool_sise=1", "(did you mean `pool_size`?); supported parameters: none"),
    ] {
        let error = read(query).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{query}: {error}");
    }
}

#[test]
fn a_plus_is_a_space_only_for_drivers() {
    let mut p = params("a:?options=-c+a%2B&prefix=a+b&options=-c+b&options[c]=1");
    let values: Vec<_> =
        p.take_for_driver(|name| name.starts_with("options")).into_iter().map(|p| p.1).collect();
    assert_eq!(values, ["-c a+", "-c b", "1"]);
    assert_eq!(p.text("prefix").unwrap().as_deref(), Some("a+b"));
}

#[test]
fn connect_timeout_accepts_seconds() {
    let read = |value| params(&format!("a:?connect_timeout={value}")).connect_timeout();
    assert_eq!(read("10").unwrap(), Some(Duration::from_secs(10)));
    assert_eq!(read("1500ms").unwrap(), Some(Duration::from_millis(1500)));
    assert_eq!(read("0").unwrap(), None);
    assert!(read("soon").is_err());
    assert!(params("a:?ttl=30").duration("ttl").unwrap_err().to_string().contains("`ttl=30s`"));
}

#[test]
fn only_the_unit_for_months_causes_a_warning() {
    for (text, warns) in [("5M", true), ("1M 3d", true), ("5m", false), ("5months", false)] {
        assert_eq!(months_warning("ttl", text).is_some(), warns, "{text}");
    }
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
