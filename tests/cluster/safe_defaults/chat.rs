//! A full chat loses no message.

use testing::processes::Builder;

use crate::DIFATO;
use crate::team_chat::{chat, export, script};

#[test]
fn pastes_in_one_topic_erase_no_message_of_another() {
    let cluster = Builder::without_flags(DIFATO).start();
    chat(&cluster, "init rui=1 ana=2").run().done();
    script(&cluster, 1, "the only message\n").done();

    let pastes = format!("{}\n", "x".repeat(60_000)).repeat(150);
    let pasted = chat(&cluster, "--client 1 --topic pastes").stdin(pastes.as_bytes()).run();
    assert_eq!(export(&cluster, "general"), ["rui: the only message"]);
    let says_why = pasted.stderr.contains("your share of the chat is full");
    assert!(pasted.code == Some(1) && says_why, "{:?}: {}", pasted.code, pasted.stderr);

    // Others still write, and the refused pastes go out once there is room.
    script(&cluster, 2, "still here\n").done();
    let accepted = export(&cluster, "pastes").len();
    chat(&cluster, "trim pastes --keep 0").run().done();
    script(&cluster, 1, "").done();
    assert_eq!(accepted + export(&cluster, "pastes").len(), 150);
    assert_eq!(export(&cluster, "general"), ["rui: the only message", "ana: still here"]);
}
