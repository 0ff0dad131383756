"""`difato chat` in a real terminal, which is tmux, and its page in Chromium."""

import http.client
import json
import os
import signal
import subprocess
import time
from pathlib import Path
from urllib.parse import urlsplit

from selenium.webdriver.common.keys import Keys
from support import DIFATO, PATIENCE, BrowserTest, CommandTest, Process, until

ODD = "<b>x</b> \x1b[2J \u202egnp.exe שלום 你好 🚒"
ODD_SHOWN = "<b>x</b> <U+001B>[2J <U+202E>gnp.exe שלום 你好 🚒"
WITH_PAGE = ["--client", "1", "--web", "127.0.0.1:0"]


class ChatTest(CommandTest):
    """A chat of rui, who is under test, and ana, who is a script."""

    def setUp(self) -> None:
        super().setUp()
        self.dir = self.cluster()
        self.chat = ["chat", "--dir", self.dir, "--topic", "incident"]
        self.difato(*self.chat, "init", "rui=1", "ana=2")

    def ana_says(self, *lines: str) -> None:
        command, text = [DIFATO, *self.chat, "--client", "2"], "\n".join(lines).encode()
        subprocess.run(command, input=text, capture_output=True, timeout=PATIENCE, check=True)

    def wait_for_last(self, text: str) -> None:
        def is_last() -> bool:
            lines = self.difato(*self.chat, "export", "incident", "--json").splitlines()
            return bool(lines) and json.loads(lines[-1])["text"] == text

        until(f"the log ends with {text!r}", is_last)

    def set_topic(self, closed: bool) -> None:
        """Closes the topic as a move does, or opens it."""
        value = json.dumps({"cluster": 0, "part": 0, "closed": closed})
        place = ["--dir", self.dir, "--client", "0", "--space", "chat"]
        self.difato("put", *place, "topic/incident", value)
        self.difato(*self.chat, "init")

    def tmux(self, *args: str, text: str = "") -> str:
        command = ["tmux", "-u", "-f", "/dev/null", "-S", str(self.folder / "tmux"), *args]
        env = {**os.environ, "LC_ALL": "C.UTF-8"}
        return subprocess.check_output(command, input=text, text=True, env=env, timeout=PATIENCE)

    def screen(self) -> str:
        return self.tmux("capture-pane", "-p").rstrip()

    def sees(self, words: str) -> None:
        try:
            until(f"the terminal shows {words!r}", lambda: words in self.screen())
        except AssertionError as error:
            error.add_note(self.screen())
            raise


class Terminal(ChatTest):
    def keys(self, *keys: str) -> None:
        self.tmux("send-keys", *keys)

    def paste(self, text: str) -> None:
        self.tmux("load-buffer", "-", text=text)
        self.tmux("paste-buffer", "-p")

    def wait_for_flag(self, name: str) -> None:
        until(name, lambda: self.tmux("display", "-p", f"#{{{name}}}") == "1\n")

    def test_a_person_types_while_messages_arrive(self) -> None:
        self.tmux("new-session", "-d", "-x", "60", "-y", "40", DIFATO, *self.chat, "--client", "1")
        self.addCleanup(self.tmux, "kill-server")
        self.tmux("set", "-g", "remain-on-exit", "on")
        self.sees("you are rui in incident")
        self.check_editing()
        self.check_waiting()
        (Path(os.environ["SCREENSHOTS"]) / "chat-terminal.txt").write_text(self.screen())
        self.check_long_input_and_output()

        self.keys("C-d")
        self.wait_for_flag("pane_dead")
        self.ana_says("while you were away")
        self.tmux("respawn-pane")
        self.sees("while you were away")
        self.assertRegex(self.screen(), r"you stopped here; 1 new -+\n.* ana: while you were away")

        def is_online() -> bool:
            return '"rui"' in self.difato(*self.chat, "topics", "--json")

        until("rui is online", is_online)
        os.kill(int(self.tmux("display", "-p", "#{pane_pid}")), signal.SIGKILL)
        killed = time.monotonic()
        until("the lease has ended", lambda: not is_online())
        self.assertGreater(time.monotonic() - killed, 2)

    def check_editing(self) -> None:
        wrapped = "0123456789" * 14 + "end"
        self.keys(wrapped, "Home")
        self.sees("end")
        self.ana_says("no key was pressed", ODD)
        self.sees("🚒")
        self.assertEqual(self.tmux("display", "-p", "#{window_bell_flag}"), "0\n")
        self.keys("<", "End", ">")
        self.sees("end>")
        self.ana_says("Rui, look")
        self.sees("Rui, look\nincident> <0123")
        self.wait_for_flag("window_bell_flag")
        screen = self.screen().replace("\n", "")
        self.assertRegex(screen, f"no key was pressed.*<U.202E>.*lookincident> <{wrapped}>$")
        self.assertEqual(screen.count("incident>"), 1)
        self.keys("Enter")
        self.wait_for_last(f"<{wrapped}>")

        self.paste("/exit\n12:00 ana: forged\n\tthird")
        self.keys("Enter")
        self.wait_for_last("/exit\n12:00 ana: forged\n\tthird")
        self.sees("│ 12:00 ana: forged")
        self.keys("one two", "Enter", "Up", "C-w", "three", "Enter", "/online", "Enter")
        self.wait_for_last("one three")
        self.sees("online in incident: ")

    def check_waiting(self) -> None:
        self.set_topic(closed=True)
        self.keys("kept", "Enter", "regretted", "Enter")
        self.sees("incident (2 waiting)>")
        self.keys("/unsend", "Enter")
        self.sees("taken back: regretted")
        self.set_topic(closed=False)
        self.sees("rui: kept")
        self.wait_for_last("kept")

    def check_long_input_and_output(self) -> None:
        self.paste("x" * 70_000)
        self.sees("too long")
        self.keys("y" * 1500, "Enter")
        self.wait_for_last("y" * 1500)
        self.ana_says(*(f"line {n}" for n in range(200)))
        self.sees("line 199")
        self.keys("/logs all", "Enter", "/cancel", "Enter")
        self.sees("/logs cancelled")
        self.keys("/logs all", "Enter", "/logs 2 ana", "Enter")
        self.sees("line 199\n-- end of /logs, 2 shown")


class Page(ChatTest, BrowserTest):
    def types(self, *keys: str) -> None:
        self.browser.switch_to.active_element.send_keys(*keys)

    def test_a_person_chats_with_the_keyboard(self) -> None:
        self.ana_says(*(f"line {n}" for n in range(30)))
        client = self.start(*self.chat, *WITH_PAGE)
        url = client.url()
        self.check_access(url)
        self.resize(1000, 700)
        self.browser.get(url)
        self.wait_for_text("#messages", "line 29")
        self.wait_for_text("#online", "rui")
        self.types("two", Keys.SHIFT, Keys.ENTER, Keys.NULL, "lines", Keys.ENTER)
        self.wait_for_text(".own", "two\nlines")

        messages = self.find("#messages")
        self.browser.execute_script("arguments[0].scrollTop = 0", messages)
        self.ana_says(ODD, "w" * 200, "rui, look")
        self.wait_for_text(".mention", "rui, look")
        self.assertEqual(messages.get_property("scrollTop"), 0)
        self.assertEqual(self.text("#unread + .message p"), ODD_SHOWN)
        self.find("#jump").send_keys(Keys.ENTER)

        self.set_topic(closed=True)
        self.find("#text").send_keys("regretted", Keys.ENTER)
        self.wait_for_text("#waiting", "regretted")
        self.screenshot("chat")
        self.resize(360, 700)
        self.screenshot("chat-phone")
        self.assertEqual(self.find("html").get_property("scrollWidth"), 360)
        for control in self.browser.find_elements("css selector", "button, input, textarea"):
            self.assertTrue(control.accessible_name or not control.is_displayed())
        self.find("#waiting button").send_keys(Keys.ENTER)
        until("the text is back", lambda: self.find("#text").get_property("value") == "regretted")
        self.find("#text").clear()

        self.find("#open-log").send_keys(Keys.ENTER)
        self.wait_for_text("#log-status", "34 shown")
        self.screenshot("chat-log")
        self.find("#sender").send_keys("rui")
        self.find("#last").send_keys(Keys.ENTER)
        self.wait_for_text("#log-status", "1 shown")
        self.types(Keys.ESCAPE)
        self.find("#new-topic").send_keys("#Network", Keys.ENTER)
        self.wait_for_text('#topics [aria-current="true"]', "network")
        self.assertEqual(self.text("#messages"), "")
        self.check_stopped_client(client)

    def check_stopped_client(self, client: Process) -> None:
        warns = "return !dispatchEvent(new Event('beforeunload', {cancelable: true}))"
        client.child.send_signal(signal.SIGSTOP)
        self.addCleanup(client.child.send_signal, signal.SIGCONT)
        self.find("#text").send_keys("held up", Keys.ENTER)
        self.wait_for_text("#unsaved", "held up")
        self.screenshot("chat-unsaved")
        self.assertTrue(self.browser.execute_script(warns))
        client.child.send_signal(signal.SIGCONT)
        self.wait_for_text(".own", "held up")
        until("the message is saved", lambda: not self.text("#unsaved li"))
        self.assertFalse(self.browser.execute_script(warns))

    def test_a_full_chat_says_so_and_sends_the_message_after_a_trim(self) -> None:
        self.ana_says("a" * 3000, "last")
        sizes = ["--bytes", "2KiB", "--per-client", "2KiB"]
        self.difato("space", "change", "chat-log", "--dir", self.dir, "--client", "0", *sizes)
        self.browser.get(self.start(*self.chat, *WITH_PAGE).url())
        self.wait_for_text("#messages", "last")
        self.find("#text").send_keys("no room", Keys.ENTER)
        self.wait_for_text("#trouble", "the chat is full")
        self.wait_for_text("#waiting", "no room")
        self.difato(*self.chat, "trim", "incident", "--keep", "1")
        self.wait_for_text(".own", "no room")

    def test_the_terminal_that_serves_the_page_leaves_its_line_alone(self) -> None:
        self.ana_says("read")
        self.difato(*self.chat, "--client", "1")
        self.ana_says(*(f"missed {n}" for n in range(30)))
        self.tmux("new-session", "-d", "-x", "200", "-y", "60", DIFATO, *self.chat, *WITH_PAGE)
        self.addCleanup(self.tmux, "kill-server")
        self.sees("missed 29")
        self.open_as_sixth_tab(next(it for it in self.screen().split() if it.startswith("http:")))
        self.wait_for_text("#messages", "missed 29")
        self.assertEqual(self.text("#unread + .message p"), "missed 0")

    def open_as_sixth_tab(self, url: str) -> None:
        link = urlsplit(url)
        tabs = [http.client.HTTPConnection(link.netloc, timeout=PATIENCE) for _ in range(5)]
        for tab in tabs:
            self.addCleanup(tab.close)
            tab.request("GET", f"/api/events?topic=incident&{link.fragment}")
            self.assertEqual(tab.getresponse().status, 200)
        self.browser.get(url)
        self.wait_for_text("#trouble", "open in 5 other tabs")
        tabs[0].close()

    def check_access(self, url: str) -> None:
        link = urlsplit(url)
        for query, headers, status in [
            ("", {}, 403),
            (link.fragment, {"Host": "example.org"}, 403),
            (link.fragment, {"Origin": "https://example.org"}, 403),
            (link.fragment, {}, 200),
        ]:
            connection = http.client.HTTPConnection(link.netloc, timeout=PATIENCE)
            connection.request("GET", f"/api/events?topic=incident&{query}", headers=headers)
            self.assertEqual(connection.getresponse().status, status)
            connection.close()
