// The rule for waiters whose leases end.

package main

// checkWin asks whether the front end can have seen the waiter lead. The answer may come any time
// later, even after the end of the waiter's lease.
func (c *checker) checkWin(win Win) {
	leadsFrom := c.Leases[win.Holder].certainUntil()
	if win.At < leadsFrom {
		c.report("waiter", "%+v has won, but the holder stays until %v", win, leadsFrom)
	}
	if !c.hasEverLed(win.Name, queueKey(win.Name, win.Lease)) {
		c.report("waiter", "%+v has won, but its key was never the oldest", win)
	}
	leadsUntil := c.Leases[win.Lease].RevokeAnswered
	if leadsUntil == 0 {
		return
	}
	for _, pause := range c.Pauses {
		if pause.URL == win.URL && pause.covers(Period{leadsFrom, leadsUntil}) {
			c.report("waiter", "%+v has won, but the holder's lease and its own both ended in "+
				"the pause %+v of its front end", win, pause.Period)
		}
	}
}

// The oldest key stays the oldest. So it is enough to look just before each of its changes, and at
// the end.
func (c *checker) hasEverLed(name, key string) bool {
	for _, version := range c.versions[key] {
		if c.oldestKey(name, version.Modified-1) == key {
			return true
		}
	}
	return c.oldestKey(name, c.lastRevision()) == key
}
