//! Tests `difato cluster backups --list` and `difato put-back --backup-before`.

use super::Fleet;

const LIST: &str = "difato cluster backups --dir c --list";
const PUT_BACK: &str = "difato put-back k --dir c --overwrite --yes --backup-before";

#[test]
fn the_hosts_backups_are_listed_and_put_back_takes_the_last_usable_one_up_to_a_time() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 64MiB");
    fleet.ends_with(LIST, 2, "not set up");
    fleet.install(3);
    assert!(fleet.run(LIST).contains("No backup was found"));
    fleet.ends_with(&format!("{PUT_BACK} 1h"), 2, "no backup on the hosts");
    // Each backup has its hour as the value, and its name says that it was made then.
    fleet.run(
        "hour=10
         for host in $M0 $M1 $M0 $M2; do
             difato put --dir c k $hour; difato server backup --dir $host
             made=$(ls $host/backups/0* | tail -n 1)
             mv $made ${made%%-*}-2026-03-01T${hour}0000Z-${made##*-}; hour=$((hour + 1))
         done
         touch $M0/backups/mine.backup; difato put --dir c k mistake",
    );
    let listed = fleet.run(LIST);
    let rows: Vec<Vec<&str>> = listed.lines().map(|row| row.split_whitespace().collect()).collect();
    assert_eq!(rows.len(), 6, "{listed}");
    for (row, (hour, host)) in rows[1..].iter().zip([(10, 0), (11, 1), (12, 0), (13, 2)]) {
        let taken = format!("2026-03-01T{hour}:00:00Z");
        assert_eq!(row[..2], [&taken, &fleet.site.machines[host]], "{listed}");
    }

    let value_up_to = |time: &str, note: &str| {
        fleet.ends_with(&format!("{PUT_BACK} '{time}'"), 0, note);
        fleet.run("difato get --dir c k").trim().to_owned()
    };
    assert_eq!(value_up_to("2026-03-01 12:59 +01:00", "from server 1"), "11");
    assert_eq!(value_up_to("2026-03-01T12:00:00Z", "from server 0"), "12");
    assert_eq!(value_up_to("5m", "from server 2"), "13");
    fleet.ends_with(&format!("{PUT_BACK} 2026-03-01T09:59Z"), 2, "oldest is from 2026-03-01T10:00");
    fleet.ends_with(&format!("{PUT_BACK} '2026-03-01 12:00'"), 2, "with its zone");
    fleet.ends_with(&format!("{PUT_BACK} 5m --backup file"), 2, "--backup");

    fleet.run("truncate -s -1 $M2/backups/0*");
    assert_eq!(value_up_to("5m", "it is incomplete"), "12");
    fleet.run("touch $M0.down");
    assert_eq!(value_up_to("5m", "a later backup may be on server 0"), "11");
    let partial = fleet.try_run(LIST);
    assert!(partial.code == Some(1) && partial.stdout.lines().count() == 4, "{partial}");
    assert!(partial.stderr.contains("lacks the backups of server 0"), "{partial}");
    fleet.ends_with(&format!("touch $M1.down; {PUT_BACK} 5m"), 1, "no host gave a usable backup");
}
