// A burst: waves of simultaneous calls, with values and replies of all sizes.

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	// It sorts after all other keys, so that a watch can leave it out.
	burstFolder = "/~burst/"
	// etcd's limit for a request, less some room for the key and the rest of a transaction.
	largestValue = 3<<19 - 256
	// More than twice the replies that a server keeps (KEPT_REPLY_TOTAL_BYTES).
	burstBytes = 72 << 20
	// No front end lets a call wait longer.
	burstTimeout = 60 * time.Second
	// The most keys in one call. Their values can fill several pages of a read.
	longestBurstRange = 8
	// Large puts are slow. A wave of this size meets its deadline on a loaded machine too.
	putsPerWave = 32
	swapsPerKey = 2
)

func burstKey(index int) string { return fmt.Sprintf("%s%04d", burstFolder, index) }

// burst leaves neither keys nor history behind, because a slow link could not carry them.
func (p program) burst() {
	// A compaction may fail a reply that is fetched in pages, as the manual says.
	p.compacting.Lock()
	defer p.compacting.Unlock()
	puts := p.burstPuts()
	for first := 0; first < len(puts); first += putsPerWave {
		wave := puts[first:]
		if len(wave) > putsPerWave {
			wave = wave[:putsPerWave]
		}
		p.sendWave(wave)
	}
	p.sendWave(p.burstReads(len(puts)))
	p.sendWave(p.burstFailedSwaps(len(puts)))
	p.sendWave(p.burstReplacements(len(puts)))
	p.sendWave([]clientv3.Op{
		clientv3.OpDelete(burstFolder, clientv3.WithPrefix(), clientv3.WithPrevKV()),
	})
	// A compaction keeps the events of its own revision, so it needs a later one.
	p.awaitWrites()
	p.client = p.admins[0]
	last := p.readAll(p.client)
	p.awaitLog(last)
	p.compactAt(last)
	p.tally.add("bursts", 1)
}

// sendWave makes all calls at once, at one or more front ends, and waits for their ends.
func (p program) sendWave(ops []clientv3.Op) {
	ctx, cancel := context.WithTimeout(p.running, burstTimeout)
	defer cancel()
	frontEnds := p.Perm(len(p.members))[:1+p.Intn(len(p.members))]
	var calls sync.WaitGroup
	for i, op := range ops {
		client := p.members[frontEnds[i%len(frontEnds)]]
		calls.Add(1)
		go func(op clientv3.Op) {
			defer calls.Done()
			client.Do(ctx, op)
		}(op)
	}
	calls.Wait()
	p.tally.add("calls in bursts", len(ops))
}

func (p program) burstPuts() (ops []clientv3.Op) {
	for total := 0; total < burstBytes; {
		sizes := []int{largestValue, largestValue, p.Intn(largestValue), p.anySize(largestValue)}
		size := sizes[p.Intn(len(sizes))]
		ops = append(ops, clientv3.OpPut(burstKey(len(ops)), p.newValueOf(size)))
		total += size
	}
	return ops
}

// burstReads reads each value once.
func (p program) burstReads(keys int) (ops []clientv3.Op) {
	for first := 0; first < keys; {
		end := first + 1 + p.Intn(longestBurstRange)
		ops = append(ops, clientv3.OpGet(burstKey(first), clientv3.WithRange(burstKey(end))))
		first = end
	}
	return ops
}

// burstFailedSwaps reads each value as Kubernetes does when it loses a race.
func (p program) burstFailedSwaps(keys int) (ops []clientv3.Op) {
	for i := 0; i < keys*swapsPerKey; i++ {
		key := burstKey(i % keys)
		ops = append(ops, clientv3.OpTxn(
			[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", 0)},
			[]clientv3.Op{clientv3.OpPut(key, p.newValue())},
			[]clientv3.Op{clientv3.OpGet(key)}))
	}
	return ops
}

// burstReplacements gets each value in the reply to the write that removes it. It leaves the first
// keys to the delete of the whole folder.
func (p program) burstReplacements(keys int) (ops []clientv3.Op) {
	for i := longestBurstRange; i < keys; i++ {
		op := clientv3.OpDelete(burstKey(i), clientv3.WithPrevKV())
		if p.oneIn(2) {
			op = clientv3.OpPut(burstKey(i), p.anyValue(), clientv3.WithPrevKV())
		}
		ops = append(ops, op)
	}
	return ops
}
