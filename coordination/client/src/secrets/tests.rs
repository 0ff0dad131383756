use super::*;
use crate::key;

const WRITER: u32 = 1;
const SEALS_AT: usize = 35;

fn signing(client: u32) -> Secret {
    Secret::new([client as u8; 32])
}

fn keyring(client: u32) -> Keyring {
    let publics = (0..4).map(|client| sealing_key(&signing(client))).collect();
    Keyring::new(ClusterId([7; 32]), publics, client, &signing(client))
}

fn entry(value: Vec<u8>) -> Entry {
    let (key, value, owner) = (key!["password"], value.into(), WRITER);
    let (created, changed, version) = (2, 2, 1);
    Entry { key, value, created, changed, version, owner, readers: None, lease: None, secret: true }
}

fn sealed(value: &str) -> Vec<u8> {
    keyring(WRITER).seal("s", &key!["password"], &secret(value), &[2, 2]).unwrap()
}

#[track_caller]
fn refusal(reader: &Keyring, space: &str, entry: &Entry) -> &'static str {
    match reader.open(space, entry) {
        Err(Error::BadSecret { writer, why, .. }) if writer == entry.owner => why,
        other => panic!("{:?}", other.err()),
    }
}

#[test]
fn only_the_writer_and_the_readers_open_a_secret() {
    for value in ["", "hunter2"] {
        let stored = entry(sealed(value));
        assert_eq!(stored.value.len(), value.len() + 135 + 84);
        assert!(!stored.value.windows(7).any(|part| part == b"hunter2"));
        assert_ne!(stored.value[..SEALS_AT], sealed(value)[..SEALS_AT], "each key is fresh");
        for client in [WRITER, 2] {
            assert!(keyring(client).open("s", &stored).unwrap() == secret(value));
        }
        assert!(refusal(&keyring(3), "s", &stored).contains("not sealed for this client"));
    }
}

#[test]
fn a_copy_elsewhere_does_not_open() {
    let (reader, stored) = (keyring(2), entry(sealed("x")));
    refusal(&reader, "t", &stored);
    refusal(&reader, "s", &Entry { key: key!["other"], ..stored.clone() });
    refusal(&reader, "s", &Entry { owner: 3, ..stored.clone() });
    refusal(&reader, "s", &Entry { secret: false, ..stored.clone() });
    refusal(&Keyring { cluster: ClusterId([8; 32]), ..reader }, "s", &stored);
}

#[test]
fn damage_anywhere_is_noticed() {
    let (reader, bytes) = (keyring(2), sealed("x"));
    let writers_seal = SEALS_AT..SEALS_AT + SEAL_BYTES;
    for at in (0..bytes.len()).filter(|at| !writers_seal.contains(at)) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x80;
        refusal(&reader, "s", &entry(damaged));
        refusal(&reader, "s", &entry(bytes[..at].to_vec()));
    }
}

#[test]
fn a_writer_cannot_give_its_readers_different_keys() {
    let (writer, mut bytes) = (keyring(WRITER), sealed("x"));
    let place = writer.place("s", WRITER, &key!["password"]);
    let body = blake3::hash(split(&bytes).unwrap().2);
    let other = writer.seal_key(&[9; 32], 2, &place, body.as_bytes()).unwrap();
    bytes[SEALS_AT + SEAL_BYTES..][..SEAL_BYTES].copy_from_slice(&other);
    assert!(refusal(&keyring(2), "s", &entry(bytes)).contains("digest"));
}

#[test]
fn nobody_writes_a_secret_in_anothers_name() {
    let mut other = Keyring { client: WRITER, ..keyring(3) };
    other.publics.swap(WRITER as usize, 3);
    let bytes = other.seal("s", &key!["password"], &secret("x"), &[2]).unwrap();
    refusal(&keyring(2), "s", &entry(bytes));
}

#[test]
fn an_unknown_reader_is_named() {
    let error = keyring(WRITER).seal("s", &key![1], &secret("x"), &[9]).unwrap_err();
    assert!(error.to_string().contains("no valid key for client 9"), "{error}");
}

/// Stored secrets and `cluster.toml` depend on the format and on the key derivation.
#[test]
fn a_stored_secret_still_opens() {
    let stored = "010706283e1d4a4b4e5c5ee868ea85db1463f1388170af4a0a63dcbe636b442e4201\
                  0001000000217c875c7e4f4aa2b6ea1e11f8fd3776afc11ff4411c0a7fb902369d93\
                  313b42607de0a7bb4b8bb3cba2a966139b1869ed9db49880324ee665a752299201c6\
                  30ffc79c5c76a6f03aed33289682604bdcc0aeced3ad90200efdd7a59a1584e553d6";
    let opened = keyring(WRITER).open("s", &entry(hex::decode(stored).unwrap()));
    assert_eq!(opened.unwrap().expose(), b"x");
}
