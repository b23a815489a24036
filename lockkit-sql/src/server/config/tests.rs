use lockkit_core::url::Address;

use super::tls::Tls;
use super::*;

type Variables<'a> = &'a [(&'a str, &'a str)];

fn config_in(url: &str, variables: Variables<'_>) -> Result<Config> {
    let env = |name: &str| {
        variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned())
    };
    parse_url(&ConnectUrl::parse(url)?, &env)
}

fn config(url: &str) -> Result<Config> {
    config_in(url, &[])
}

fn servers(config: &Config) -> String {
    let describe = |endpoint: &Endpoint| match endpoint {
        Endpoint::Tcp(address, None) => address.to_string(),
        Endpoint::Tcp(Address { host, .. }, Some(_)) => format!("{host}@{endpoint}"),
        Endpoint::Socket(_, port) => format!("{endpoint}#{port}"),
    };
    config.endpoints.iter().map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn lockkit_parameters_are_parsed() {
    let one = config("postgres://h").unwrap();
    assert_eq!((one.dialect, one.options), (Dialect::Postgres, SqlOptions::default()));
    assert!(one.connect.tls.is_minimum);
    let two = config("postgresql://me@a,b:1/db?strategy=version&pool=2&tls_ca=/ca").unwrap();
    assert_eq!((two.options.strategy, two.options.pool), (Strategy::Version, 2));
    assert_eq!(two.connect.database.as_deref(), Some("db"));
    assert_eq!(two.connect.tls.mode, Tls::VerifyFull);
    let mysql = config("mysql://u:p@/db?socket=/run/my.sock&table=t&migrate=false").unwrap();
    assert_eq!((mysql.options.table.as_deref(), mysql.options.migrate), (Some("t"), false));
}

#[test]
fn hosts_come_from_parameters_the_authority_and_the_environment() {
    let env = [("PGHOST", "e"), ("PGPORT", "9")];
    let cases: &[(&str, Variables<'_>, &str)] = &[
        ("postgres://h", &[], "h:5432"),
        ("postgres://h:/db", &[], "h:5432"),
        ("postgres://a,b:1,[::1]:2,a", &[], "a:5432 b:1 [::1]:2"),
        ("postgres://%2Frun%2Fpg:1,h/db", &[], "/run/pg#1 h:5432"),
        ("postgres://u@/db?host=/cloudsql/p:r:i", &[], "/cloudsql/p:r:i#5432"),
        ("postgres://h:1?host=/run/pg", &[], "/run/pg#1"),
        ("postgres://h:1?port=2&host=", &[], "h:2"),
        ("postgres://?host=a,::1&port=1", &[], "a:1 [::1]:1"),
        ("postgres://?host=a,b&port=,2", &[], "a:5432 b:2"),
        ("postgres://a,b?hostaddr=127.0.0.2,", &[], "a@127.0.0.2:5432 b:5432"),
        ("postgres://:1?hostaddr=::1", &[], "::1@[::1]:1"),
        ("postgres://localhost:5433/db?socket=/run/pg", &env, "/run/pg#5433"),
        ("postgres://", &env, "e:9"),
        ("postgres://:1", &env, "e:1"),
        ("postgres://?host=h", &env, "h:9"),
        ("postgres://h", &[("PGPORT", "5432")], "h:5432"),
        ("postgres://h:5432", &env, "h:5432"),
        ("postgres://?socket=/none", &env, "/none#9"),
        ("postgres://", &[("PGHOST", "a,/b"), ("PGPORT", "1,2")], "a:1 /b#2"),
        ("postgres://h:1", &[("PGHOSTADDR", "127.0.0.2")], "h@127.0.0.2:1"),
        ("postgres://h:1", &[("PGPORT", "x"), ("PGHOST", "?"), ("PGSERVICE", "s")], "h:1"),
        ("mysql:///db", &env, "localhost:3306"),
        ("mysql://a,b:1/db", &env, "a:3306 b:1"),
        ("mysql://u:p@/db?socket=/run/my.sock", &[], "/run/my.sock#3306"),
        ("mysql://h/db?unix_socket=/run/my.sock", &[], "/run/my.sock#3306"),
    ];
    for (url, variables, expected) in cases {
        let config = config_in(url, variables).unwrap();
        assert_eq!(servers(&config), *expected, "{url}");
        assert!(config.warnings.is_empty(), "{url}: {:?}", config.warnings);
    }
}

#[test]
fn an_ambiguous_port_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join(".s.PGSQL.5432"), "").unwrap();
    let socket = directory.path().display();

    for (url, port, remedy) in [
        ("postgres://h".to_owned(), "9", "write the port in the URL"),
        ("postgres://h".to_owned(), "tcp://h:1", "`PGPORT` must be"),
        ("postgres://h?socket=/none".to_owned(), "9", "write the port in the URL"),
        ("postgres://?socket=/none".to_owned(), "tcp://h:1", "`PGPORT` must be"),
        (format!("postgres://?socket={socket}"), "9", "`port=`"),
        (format!("postgres://:9?socket={socket}"), "5432", "`port=`"),
    ] {
        let error = config_in(&url, &[("PGPORT", port)]).unwrap_err();
        assert!(error.to_string().contains(remedy), "{url}: {error}");
    }
    for (url, port, expected) in [
        (format!("postgres://?socket={socket}"), "5432", 5432),
        (format!("postgres://?socket={socket}&port=1"), "9", 1),
        (format!("postgres://h:1?socket={socket}"), "9", 1),
    ] {
        let config = config_in(&url, &[("PGPORT", port)]).unwrap();
        assert_eq!(servers(&config), format!("{socket}#{expected}"), "{url}");
    }
}

#[test]
fn an_unusable_variable_does_not_redirect_a_url() {
    for variable in [("PGHOSTADDR", "::1,::2"), ("PGCONNECT_TIMEOUT", "soon")] {
        let config = config_in("postgres://h", &[variable]).unwrap();
        assert_eq!((servers(&config).as_str(), config.warnings.len()), ("h:5432", 1));
    }
    let error = config_in("postgres:///db", &[("PGSERVICE", "production")]).unwrap_err();
    assert!(error.to_string().contains("`PGSERVICE`"), "{error}");
}

#[test]
fn connect_timeout_is_read_as_in_libpq() {
    for (query, variable, seconds) in [
        ("connect_timeout=10", "3", Some(10)),
        ("connect_timeout=2s", "3", Some(2)),
        ("", "3", Some(3)),
        ("", "-1", None),
    ] {
        let config =
            config_in(&format!("postgres://h?{query}"), &[("PGCONNECT_TIMEOUT", variable)]);
        assert_eq!(config.unwrap().connect.connect_timeout, seconds.map(Duration::from_secs));
    }
}

#[test]
fn every_spelling_selects_its_tls_mode() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (query, mode, insecure) in [
        ("sslmode=allow", Tls::Prefer, false),
        ("ssl-mode=DISABLED&ssl-ca=/unused", Tls::Disable, false),
        ("useSSL=false&verifyServerCertificate=false", Tls::Disable, false),
        ("sslMode=REQUIRED", Tls::Require, false),
        ("ssl=true", Tls::VerifyFull, false),
        ("ssl=1&sslrootcert=FILE", Tls::VerifyFull, false),
        ("ssl=true&sslmode=require", Tls::Require, false),
        ("ssl=true&sslmode=prefer", Tls::Require, false),
        ("ssl=true&verifyServerCertificate=false", Tls::Require, false),
        ("ssl=true&ssl_check_hostname=false", Tls::VerifyCa, false),
        ("ssl=true&tls_insecure=true", Tls::Require, true),
        ("ssl=true&sslaccept=accept_invalid_certs", Tls::Require, true),
        ("ssl=require", Tls::Require, false),
        ("ssl_ca=FILE", Tls::VerifyCa, false),
        ("ssl_ca=FILE&ssl_check_hostname=false", Tls::VerifyCa, false),
        ("ssl_ca=FILE&ssl_verify_cert=true", Tls::VerifyCa, false),
        ("ssl_ca=FILE&ssl_verify_cert=true&ssl_verify_identity=true", Tls::VerifyFull, false),
        ("ssl_ca=FILE&ssl_mode=VERIFY_CA", Tls::VerifyCa, false),
        ("ssl_verify_identity=false", Tls::Prefer, false),
        ("sslmode=verify-full&ssl_check_hostname=false", Tls::VerifyFull, false),
        ("ssl=true&sslmode=verify-ca", Tls::VerifyCa, false),
        ("ssl-ca=FILE", Tls::VerifyCa, false),
        ("ssl_mode=VERIFY_IDENTITY", Tls::VerifyFull, false),
        ("sslmode=require&sslrootcert=system", Tls::VerifyFull, false),
        ("sslaccept=strict&sslcert=FILE", Tls::VerifyFull, false),
        (r#"ssl={"rejectUnauthorized":true}"#, Tls::VerifyFull, false),
        ("tls=true", Tls::VerifyFull, false),
        ("tls_insecure=true", Tls::Require, true),
        ("sslmode=no-verify", Tls::Require, true),
        ("sslmode=require&sslaccept=accept_invalid_certs", Tls::Require, true),
    ] {
        for scheme in ["postgres", "mysql"] {
            let query = query.replace("FILE", file.path().to_str().unwrap());
            let tls = config(&format!("{scheme}://h/db?{query}")).unwrap().connect.tls;
            assert_eq!((tls.mode, tls.insecure), (mode, insecure), "{query}");
        }
    }
}

#[test]
fn use_ssl_follows_the_jdbc_driver_of_the_scheme() {
    for (url, mode) in [
        ("mysql://h/db?useSSL=true", Tls::Require),
        ("mariadb://h/db?useSSL=true", Tls::VerifyFull),
        ("mariadb://h/db?useSSL=true&sslMode=verify-ca", Tls::VerifyCa),
        ("mariadb://h/db?useSSL=false", Tls::Disable),
    ] {
        assert_eq!(config(url).unwrap().connect.tls.mode, mode, "{url}");
    }
}

#[test]
fn passwords_are_decoded_and_never_shown() {
    let config = config("postgres://me%3Atoo:p%40ss@h/db?options=hidden").unwrap();
    assert_eq!(config.connect.login.username(), Some("me:too"));
    let shown = format!("{config:?}");
    assert!(!["p@ss", "me:too", "hidden"].iter().any(|text| shown.contains(text)), "{shown}");
}

#[test]
fn invalid_urls_are_rejected_with_a_remedy() {
    for (url, hint) in [
        ("postgres:h", "postgres://localhost"),
        ("postgres://h:x", "name:port"),
        ("postgres://h,", "empty element"),
        ("postgres://?host=h,", "empty element"),
        ("postgres://a,b?port=1,2,3", "number of ports"),
        ("postgres://h?hostaddr=name", "IP addresses"),
        ("postgres://h?user=a%00b", "NUL"),
        ("postgres://a@h?username=b", "given twice"),
        ("postgres://u:ss/ss@h", "%2F"),
        ("mysql://h", "mysql://host/database"),
        ("postgres://h?strategy=fast", "`for-update`"),
        ("postgres://h?pool=0", "from 1 to"),
        ("postgres://h?sslmode=yes", "`verify-full`"),
        ("postgres://h?sslmode=", "`verify-full`"),
        ("postgres://h?sslmode=disable&tls_ca=/ca", "leave `sslmode=disable` out"),
        ("postgres://h?sslmode=require&ssl-mode=disable", "given twice"),
        ("postgres://h?sslmode=disable&ssl=true", "contradict"),
        ("postgres://h?sslmode=disable&sslrootcert=system", "contradict"),
        ("postgres://h?sslmode=verify-full&tls_insecure=true", "contradict"),
        ("postgres://h?sslmode=require&tls_ca=/ca&tls_insecure=true", "contradict"),
        ("postgres://h?tls_cert=/c", "must be set together"),
        ("postgres://h?sslrootcert=/nonexistent", "`sslrootcert`: cannot read"),
        ("postgres://h/db?sslkey=-----BEGIN+ss@h", "not its contents"),
        ("postgres://h?sslmod=require", "did you mean `sslmode`"),
        ("postgres://h?aplication_name=a", "did you mean `application_name`"),
        ("postgres://h?chanel_binding=require", "did you mean `channel_binding`"),
        ("postgres://h?channel_binding=require", "no channel binding; remove"),
        ("postgres://h?gssencmode=require", "GSSAPI"),
        ("postgres://h?sslcrl=/crl", "revocation"),
        ("postgres://h?require_auth=scram-sha-256", "authentication method"),
        ("postgres://h?ssl_min_protocol_version=TLSv1.3", "TLS 1.2"),
        ("postgres://h?target_session_attrs=standby", "primary"),
        ("postgres://h?service=s", "service"),
        ("mysql://h/db?options=-c", "no parameter `options`"),
        ("mysql://h/db?tls=custom", "`tls_ca`"),
        ("mysql://h/db?ssl-crl=/crl", "revocation"),
        ("mysql://h/db?cleartext_password=true", "needs TLS"),
        ("mysql://h/db?allowCleartextPasswords=1&tls=preferred", "needs TLS"),
    ] {
        let error = config(url).unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{url}: {error}");
        assert!(error.to_string().contains(hint), "{url}: {error}");
        assert!(!error.to_string().contains("ss@h"), "{url}: {error}");
    }
}
