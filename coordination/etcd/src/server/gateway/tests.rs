use super::*;
use crate::samples::{Samples, cases};

async fn cut(pieces: &[&[u8]]) -> Result<Vec<Bytes>> {
    let frame = |piece: &&[u8]| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(piece)));
    let mut objects = Objects::new(StreamBody::new(stream::iter(pieces.iter().map(frame))));
    let mut all = Vec::new();
    while let Some(object) = objects.next().await? {
        all.push(object);
    }
    Ok(all)
}

fn object(random: &mut Samples) -> String {
    let inner = random.list(3, |it| json!({it.text(): [it.text(), {}, []]}));
    format!("{}{}", random.pick(&["", " ", "\r\n"]), json!({random.text(): inner}))
}

#[tokio::test]
async fn objects_come_out_as_they_were_sent() {
    for mut random in cases() {
        let sent = [(); 3].map(|()| object(&mut random));
        let body = sent.concat() + random.pick(&["", "\r\n"]);
        assert_eq!(cut(&random.split(body.as_bytes())).await.unwrap(), sent);
    }
    assert_eq!(cut(&[]).await.unwrap(), [""]);
}

#[tokio::test]
async fn any_bytes_are_cut_alike_however_they_are_split() {
    for mut random in cases() {
        let body = random.list(3, |it| object(it) + &it.text()).concat();
        let body = random.damage(body.into());
        let whole = cut(&[&body]).await.unwrap();
        assert_eq!(whole.concat().trim_ascii_end(), body.trim_ascii_end());
        assert_eq!(cut(&random.split(&body)).await.unwrap(), whole);
    }
}

#[tokio::test]
async fn the_limit_applies_to_each_object_however_it_is_split() {
    let largest = [b"[", b"]"].map(|bracket| bracket.repeat(MAX_JSON_BYTES / 2)).concat();
    assert_eq!(cut(&[&[&largest[..], b"{}"].concat()]).await.unwrap().len(), 2);
    for start in [b" ", b"["] {
        assert!(cut(&[start, &largest]).await.is_err_and(|error| TOO_LARGE.is(&error)));
    }
}
