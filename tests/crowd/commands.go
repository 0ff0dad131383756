// The commands of the driver in tests/cluster/unattended, which causes the faults.

package main

import (
	"log"
	"strings"
)

// runCommand returns when the command is done.
func (c *crowd) runCommand(line string) {
	switch command, url, _ := strings.Cut(line, " "); command {
	case "await-writes":
		c.awaitWrites()
	case "await-all":
		c.awaitWrites()
		c.awaitOthers()
	case "begin-calm":
		c.with(func(h *History) { h.Calms = append(h.Calms, Period{now(), never}) })
	case "end-calm":
		c.with(func(h *History) { h.Calms[len(h.Calms)-1].End = now() })
	case "burst":
		c.program(nil).burst()
	case "queue-waiters":
		c.pausedWaiters = c.queueWaitersAt(url)
	case "revoke-in-pause":
		c.pausedWaiters.revokeInPause()
	case "await-waiters":
		c.pausedWaiters.calls.Wait()
	default:
		log.Fatalf("the crowd has no command %q", line)
	}
}
