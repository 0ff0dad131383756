"""`difato demo --web`, as a visitor uses it."""

from selenium.webdriver import ActionChains, Keys
from support import BrowserTest, until


class Demo(BrowserTest):
    def press(self, guest: int, action: str) -> None:
        self.find(f'[data-id="{guest}"] button[value={action}]:enabled').click()

    def sequencer(self) -> int:
        return int(until("a guest leads", lambda: self.text(".leads .guest .name")).split()[1])

    def assert_order_goes_on(self) -> None:
        def numbers() -> list[int]:
            return [int(word.replace(",", "")) for word in self.text("#order b").split()]

        last = until("a request is answered", numbers)[0]

        def went_on() -> bool:
            shown = numbers()
            return shown[0] > last + 3 and shown == list(range(shown[0], shown[-1] - 1, -1))

        until("the order goes on without a gap", went_on)

    def test_the_demo_survives_its_buttons(self) -> None:
        demo = self.start("demo", "--web")
        self.browser.get(demo.url())
        self.wait_for_text("#latency .figure", " ms")
        self.find(".tape .propose")
        self.find(".tape .vote")

        def noise_is_refused() -> bool:
            # The guest's next record can overwrite the noise before the host has read it.
            self.press(2, "noise")
            return "Refused by host 2" in self.text("#refusals")

        until("the host refuses noise", noise_is_refused)
        self.wait_for_text("#refusals", "The register file")
        self.assert_order_goes_on()

        killed = self.sequencer()
        self.press(killed, "kill")
        until("another guest leads", lambda: self.sequencer() != killed)
        self.assert_order_goes_on()
        self.wait_for_text("#detail", "2 of 3 servers are healthy")
        self.screenshot("demo")

        paused = self.sequencer()
        self.press(paused, "pause")
        self.wait_for_text("#headline", "cannot order requests")
        self.resize(360, 2200)
        self.screenshot("demo-phone")
        self.assertEqual(self.find("html").get_property("scrollWidth"), 360)
        self.press(killed, "restart")
        self.assert_order_goes_on()
        self.press(paused, "resume")
        self.wait_for_text("#detail", "3 of 3 servers are healthy")
        until("the fingerprints agree", lambda: len(set(self.text(".chain").split())) == 1)

        self.assertEqual(demo.stop(), 0)
        self.assertEqual(list(self.folder.glob("difato-*")), [])
        self.wait_for_text("#headline", "out of date")

    def test_buttons_work_by_keyboard_and_only_with_the_token(self) -> None:
        url = self.start("demo", "--web", "--json").url()
        origin, token = url.split("/#")
        self.browser.get(origin.replace("127.0.0.1", "localhost"))
        self.press(1, "kill")
        self.wait_for_text("#hint", "The token is missing")

        self.browser.get(url)
        self.find("button[value=kill]")
        ActionChains(self.browser).send_keys(Keys.TAB, Keys.ENTER).perform()
        self.wait_for_text(":focus", "Restart")
        self.wait_for_text(".guest .state", "killed\nrunning\nrunning")

        action = f"{origin}/api/guests/1/kill?{token}"
        self.browser.get(f"data:text/html,<form method=post action='{action}'><button>Go")
        self.find("button").click()
        self.wait_for_text("body", "other websites cannot use this page")
