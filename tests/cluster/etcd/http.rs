//! One HTTP/1.1 request whose body and answer can both be streams of JSON objects.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

pub(crate) fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

pub(crate) struct Exchange {
    stream: BufReader<TcpStream>,
    /// 0 until the first answer is read.
    pub(crate) status: u16,
}

impl Exchange {
    /// Each of the headers ends with CRLF.
    pub(crate) fn open(address: &str, request: &str, headers: &str) -> Exchange {
        let mut stream = connect(address);
        let host = if headers.contains("Host:") { "" } else { "Host: LocalHost:1\r\n" };
        let head =
            format!("{request} HTTP/1.1\r\n{host}{headers}Transfer-Encoding: chunked\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        Exchange { stream: BufReader::new(stream), status: 0 }
    }

    /// Sends a part of the body. An empty one ends it.
    pub(crate) fn send(&mut self, text: &str) {
        let chunk = format!("{:x}\r\n{text}\r\n", text.len());
        self.stream.get_mut().write_all(chunk.as_bytes()).unwrap();
    }

    pub(crate) fn last(mut self, text: &str) -> Exchange {
        self.send(text);
        if !text.is_empty() {
            self.send("");
        }
        self
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.stream.read_line(&mut line).unwrap() > 0, "the connection was closed");
        line.trim_end().to_owned()
    }

    fn read(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// The answer. For a stream: the next `result`, the line with its `error`, or null at its end.
    pub(crate) fn next(&mut self) -> Value {
        let text = self.text();
        let mut line =
            if text.is_empty() { Value::Null } else { serde_json::from_slice(&text).unwrap() };
        line.get_mut("result").map(Value::take).unwrap_or(line)
    }

    /// The body, or the chunks up to the end of a line.
    pub(crate) fn text(&mut self) -> Vec<u8> {
        if self.status == 0 {
            self.status = self.line()[9..12].parse().unwrap();
            let headers = std::iter::repeat_with(|| self.line()).take_while(|it| !it.is_empty());
            let length = |line: String| line.strip_prefix("Content-Length: ")?.parse().ok();
            if let Some(length) = headers.filter_map(length).last() {
                return self.read(length);
            }
        }
        let mut text = Vec::new();
        while !text.ends_with(b"\n") {
            let length = usize::from_str_radix(&self.line(), 16).unwrap();
            if length == 0 {
                break;
            }
            text.extend(&self.read(length + 2)[..length]);
        }
        text
    }
}
