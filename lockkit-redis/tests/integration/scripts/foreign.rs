//! Values that lockkit did not write.

use super::fixture::*;

#[test]
fn a_foreign_string_or_hash_is_busy_and_stays_unchanged() {
    let fixture = Fixture::start();
    let own_token = token(1);
    let strings = [
        "17f3a",
        "",
        &own_token,
        &own_token[..31],
        &format!("{own_token}:t:1"),
        &format!("{own_token}:q:1:"),
        &format!("{own_token}0:t:1:"),
        &format!("{own_token}:t::"),
        "{\"name\":\"Ada\"}",
    ]
    .map(|value| vec!["SET".to_owned(), value.to_owned()]);
    let hashes = [["0b2c:52", "1"], ["f", "7"], ["o:job", "1"], ["t:a", "no claim"]]
        .map(|[field, value]| vec!["HSET".into(), field.into(), value.into()]);
    for mut command in strings.into_iter().chain(hashes) {
        command.insert(1, String::from_utf8(NAME.to_vec()).unwrap());
        fixture.call(&command);
        for ttl in [None, Some(LONG_TTL)] {
            if let Some(ttl) = ttl {
                fixture.key_command("PEXPIRE", BASE_KEY, &[&ttl.to_string()]);
            }
            let before = fixture.key_command("DUMP", BASE_KEY, &[]);
            for rival in [
                exclusive(1),
                shared(1),
                exclusive(1).waiting(),
                exclusive(1).hash(),
                exclusive(1).owner(b"job"),
            ] {
                let (free_in, holder) = fixture.expect_busy(&rival);
                let holder = holder.unwrap();
                assert_eq!((&*holder.kind, &*holder.mode, holder.holders), ("foreign", "x", 1));
                assert_eq!((&*holder.token, holder.fence, holder.held_for), ("", 0, -1));
                assert_eq!(free_in == -1, ttl.is_none(), "{command:?}");
                assert_eq!(holder.expires_in == -1, ttl.is_none(), "{command:?}");
            }
            assert_eq!(fixture.acquire(&permit(2, 1)), AcquireReply::IncompatibleMode("x".into()));
            assert_eq!(
                (fixture.renew(1, LONG_TTL, "7"), fixture.record_fence(1, "7")),
                (0, 0),
                "{command:?}"
            );
            assert_eq!(
                (fixture.linger(1, 1), fixture.release(&exclusive(1))),
                (0, 0),
                "{command:?}"
            );
            assert_eq!(
                (fixture.force_release("token", &own_token), fixture.force_release("fence", "7")),
                (0, 0),
                "{command:?}"
            );
            assert_eq!(
                fixture.key_command("DUMP", BASE_KEY, &[]),
                before,
                "{command:?} was modified"
            );
            assert_eq!(fixture.pttl(BASE_KEY) == -1, ttl.is_none(), "{command:?}");
        }
        assert_eq!((fixture.force_release("any", ""), fixture.inspect()), (1, None), "{command:?}");
        fixture.assert_empty();
    }
}

#[test]
fn a_key_of_another_type_is_reported_and_stays_unchanged() {
    let fixture = Fixture::start();
    let base = std::str::from_utf8(NAME).unwrap();
    for (key_type, command) in [
        ("list", vec!["RPUSH", base, "a"]),
        ("set", vec!["SADD", base, "a"]),
        ("stream", vec!["XADD", base, "*", "a", "b"]),
        ("zset", vec!["ZADD", base, "1", "a"]),
    ] {
        fixture.call(&command);
        let before = fixture.key_command("DUMP", BASE_KEY, &[]);
        for rival in [
            exclusive(1),
            shared(1),
            permit(2, 1),
            exclusive(1).owner(b"job"),
            exclusive(1).fair().waiting(),
        ] {
            assert_eq!(fixture.acquire(&rival), AcquireReply::WrongType(key_type.into()));
        }
        assert_eq!(
            (fixture.renew(1, LONG_TTL, ""), fixture.linger(1, 1), fixture.release(&exclusive(1))),
            (0, 0, 0)
        );
        assert_eq!(
            (fixture.release_plain(1), fixture.record_fence(1, "7"), fixture.inspect()),
            (0, 0, None)
        );
        assert_eq!(
            (fixture.force_release("any", ""), fixture.force_release("token", &token(1))),
            (0, 0)
        );
        assert_eq!(fixture.key_command("DUMP", BASE_KEY, &[]), before, "{key_type} was modified");
        fixture.key_command("DEL", BASE_KEY, &[]);
        fixture.assert_empty();
    }
}
