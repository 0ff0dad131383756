use super::*;
use crate::samples::cases;

#[test]
fn addresses_are_read_as_people_write_them() {
    for (text, meant) in [
        ("7", "127.0.0.1:7"),
        (":0", "127.0.0.1:0"),
        ("10.0.0.7", "10.0.0.7:2379"),
        (" HTTPS://A.Example:65535/\r\n", "https://a.example:65535"),
        ("UNIX:///run/Etcd.sock\n", "unix:///run/Etcd.sock"),
        ("unixs://localhost:2379", "unixs://localhost:2379"),
        ("::1", "[::1]:2379"),
        ("[::]", "[::]:2379"),
        ("http://[::1]:7", "http://[::1]:7"),
    ] {
        assert_eq!(text.parse::<Address>().unwrap().to_string(), meant);
    }
    for text in ["", "http://", "unix://", "a/b", "a:", "a:-1", "65536", "[]", "a@b", "a:1:2"] {
        assert!(text.parse::<Address>().is_err(), "{text}");
    }
}

#[test]
fn any_text_is_refused_or_printed_as_the_same_address() {
    let parts = ["http://", "HTTPS://", ":", "::", "[", "]", "/", ".", "1", "80", "A", " ", "ü"];
    let mut accepted = 0;
    for mut random in cases() {
        let text = random.list(5, |it| it.pick(&parts)).concat();
        let damaged = random.damage(b"https://[::1]:7".into());
        for text in [&text[..], &String::from_utf8_lossy(&damaged)] {
            let Ok(first) = text.parse::<Address>() else { continue };
            let Address { secure, host, port, .. } = first.to_string().parse().unwrap();
            assert_eq!((secure, host, port), (first.secure, first.host, first.port), "{text}");
            accepted += 1;
        }
    }
    assert!(accepted > 100);
}
