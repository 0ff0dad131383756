// The programs that read and write keys. They ignore most answers, because the recorder has them.

package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	// Other tests need the processor too.
	beat = 600 * time.Millisecond
	// Few keys, so that the writers collide.
	folders       = 3
	keysPerFolder = 4
	// Deleting all of these makes a revision that a watch gets in fragments.
	bulkKeys  = 18
	bulkBytes = 64 << 10
)

func (p program) anyFolder() string { return fmt.Sprintf("/keys/%d/", p.Intn(folders)) }

func (p program) anyKey() string { return fmt.Sprint(p.anyFolder(), p.Intn(keysPerFolder)) }

// anyRevision prefers the edge of the last compaction.
func (p program) anyRevision() int64 {
	oldest := p.compacted.Load()
	if oldest > 1 && p.oneIn(3) {
		return oldest - p.Int63n(2)
	}
	return oldest + p.Int63n(p.logged.Load()-oldest+1)
}

// pauseUntilBeat lets the writers begin together, so that even few calls overlap.
func (p program) pauseUntilBeat() bool {
	time.Sleep(beat - now()%beat)
	return p.pause(10 * time.Millisecond)
}

func (p program) readAndWrite() {
	for p.pauseUntilBeat() {
		switch p.Intn(20) {
		case 0:
			// The caller gives up while its write is under way.
			ctx, cancel := context.WithTimeout(p.running, Time(p.Intn(4000))*time.Microsecond)
			p.client.Do(ctx, p.anyWrite())
			cancel()
		case 1, 2, 3:
			p.compareAndSwap(p.anyKey())
		case 4, 5, 6:
			p.do(p.anyWrite())
		case 7, 8, 9, 10, 11, 12:
			p.do(p.anyRead())
		default:
			p.do(clientv3.OpPut(p.anyKey(), p.anyValue()))
		}
	}
}

func (p program) anyRead() clientv3.Op {
	all := clientv3.WithPrefix()
	switch p.Intn(6) {
	case 0:
		return clientv3.OpGet("/keys/", all, clientv3.WithLimit(p.Int63n(8)))
	case 1:
		return clientv3.OpGet(p.anyFolder(), all, clientv3.WithSerializable())
	case 2, 3:
		return clientv3.OpGet(p.anyFolder(), all, clientv3.WithRev(p.anyRevision()))
	}
	return clientv3.OpGet(p.anyKey())
}

func (p program) anyWrite() clientv3.Op {
	switch p.Intn(6) {
	case 0:
		return clientv3.OpDelete(p.anyFolder(), clientv3.WithPrefix(), clientv3.WithPrevKV())
	case 1:
		return clientv3.OpDelete(p.anyKey())
	case 2:
		return clientv3.OpPut(p.anyKey(), p.anyValue(), clientv3.WithPrevKV())
	}
	folder := p.anyFolder()
	keys := p.Perm(keysPerFolder)
	return clientv3.OpTxn(nil, []clientv3.Op{
		clientv3.OpPut(fmt.Sprint(folder, keys[0]), p.anyValue()),
		clientv3.OpDelete(fmt.Sprint(folder, keys[1])),
		clientv3.OpGet(folder, clientv3.WithPrefix()),
		clientv3.OpPut(fmt.Sprint(folder, keys[2]), p.anyValue()),
	}, nil)
}

func (p program) compareAndSwap(key string) {
	read, err := p.do(clientv3.OpGet(key))
	if err != nil || !p.pauseUntilBeat() {
		return
	}
	var modified int64
	for _, entry := range read.Get().Kvs {
		modified = entry.ModRevision
	}
	p.do(clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", modified)},
		[]clientv3.Op{clientv3.OpPut(key, p.anyValue())},
		[]clientv3.Op{clientv3.OpGet(key)}))
}

func (p program) moveBulk() {
	for count := 1; p.pause(2 * time.Second); count++ {
		p.do(clientv3.OpPut(fmt.Sprint("/bulk/", count%bulkKeys), p.newValueOf(bulkBytes)))
		if count%3 == 0 {
			p.do(clientv3.OpGet("/bulk/", clientv3.WithPrefix()))
		}
		if count%bulkKeys == 0 {
			p.do(clientv3.OpDelete("/bulk/", clientv3.WithPrefix()))
		}
	}
}

func (p program) trespass() {
	for p.pause(2 * time.Second) {
		p.do(clientv3.OpGet(p.anyKey()))
		p.do(p.anyWrite())
	}
}

// compact spares only the watch that keeps the log.
func (p program) compact() {
	for p.pause(6 * time.Second) {
		p.compacting.Lock()
		p.compactAt(p.logged.Load() - p.Int63n(100))
		p.compacting.Unlock()
	}
}

func (p program) compactAt(revision int64) {
	if revision <= p.compacted.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(p.running, callTimeout)
	defer cancel()
	if _, err := p.client.Compact(ctx, revision); err == nil {
		p.compacted.Store(revision)
	}
}
