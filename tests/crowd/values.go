// Makes the values that programs write.

package main

import (
	"fmt"
	"math"
	"strings"
)

// The writers go on during all mishaps, so a slow link must be able to carry their events.
const largestOrdinaryValue = 32 << 10

// newValue returns what no other write has.
func (c *crowd) newValue() string { return fmt.Sprint("v", c.values.Add(1)) }

// newValueOf fills a new value up to that size.
func (c *crowd) newValueOf(size int) string {
	value := c.newValue()
	if size <= len(value) {
		return value
	}
	return strings.Repeat(value, size/len(value)+1)[:size]
}

// anySize draws each order of magnitude equally often.
func (p program) anySize(largest int) int { return int(math.Pow(float64(largest), p.Float64())) }

func (p program) anyValue() string {
	if p.oneIn(8) {
		return p.newValueOf(p.anySize(largestOrdinaryValue))
	}
	return p.newValue()
}
