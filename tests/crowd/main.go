// Crowd is the crowd of the unattended run: many programs that use etcd's Go client at once. It
// records all that they ask and hear, and checks that history at the end.
//
//	crowd run HISTORY CERTIFICATE URL...
//	crowd check HISTORY
//
// A run needs an empty store without users. Each line on its input is a command of commands.go. It
// repeats the line once the command is done. The end of the input ends the run. If the history
// breaks a rule, it is saved in the file HISTORY.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"
)

const (
	// How long the crowd may go without being served, once it is asked.
	patience = 90 * time.Second
	// Later violations of a rule mostly follow from the first ones.
	shownPerRule = 6
)

func main() {
	switch args := os.Args[1:]; {
	case len(args) >= 4 && args[0] == "run":
		history := run(args[2], args[3:])
		if !passes(history) {
			text, err := json.Marshal(history)
			must(err)
			must(os.WriteFile(args[1], text, 0o644))
			log.Fatalf("the history is in %s", args[1])
		}
	case len(args) == 2 && args[0] == "check":
		text, err := os.ReadFile(args[1])
		must(err)
		var history History
		must(json.Unmarshal(text, &history))
		if !passes(&history) {
			os.Exit(1)
		}
	default:
		log.Fatal("usage: crowd run HISTORY CERTIFICATE URL... | crowd check HISTORY")
	}
}

func run(certificate string, urls []string) *History {
	seed, err := strconv.ParseUint(os.Getenv("UNATTENDED_SEED"), 10, 64)
	if err != nil {
		log.Fatal("UNATTENDED_SEED must be a whole number")
	}
	crowd := newCrowd(int64(seed), certificate, urls)
	crowd.start()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		crowd.runCommand(input.Text())
		fmt.Println(input.Text())
	}
	crowd.tally.await(enough)
	history := crowd.finish()
	fmt.Println(&crowd.tally)
	return history
}

func passes(history *History) bool {
	start := time.Now()
	violations := check(history)
	counts := map[string]int{}
	for _, violation := range violations {
		counts[violation.rule]++
		if counts[violation.rule] <= shownPerRule {
			log.Printf("%s: %.1500s", violation.rule, violation.text)
		}
	}
	fmt.Printf("%d violations in %d calls, %d revisions, %d watches and %d leases; checked in %v\n",
		len(violations), len(history.Calls), len(history.Log), len(history.Watches),
		len(history.Leases), time.Since(start).Round(time.Millisecond))
	return len(violations) == 0
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
