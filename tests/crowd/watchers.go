// The programs that watch. They use plain streams, because etcd's client would hide fragments and
// broken streams from the checker.

package main

import (
	"context"
	"log"
	"math"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	watchesPerStream = 4
	// The id in an answer that is for all watches of its stream.
	allWatches = -1
)

// stream has one watch for each of its wishes. It advances their From, so that the next stream
// resumes them. From is 0 for a wish that begins at the present.
type stream struct {
	program
	pb.Watch_WatchClient
	wishes []Watch
	start  Time
	// By id, which is the index of the wish plus 1.
	open map[int64]*Watch
	// How many of the wishes have been answered.
	created int
}

func (p program) openStream(ctx context.Context, wishes []Watch) (*stream, error) {
	service := pb.NewWatchClient(p.client.ActiveConnection())
	messages, err := service.Watch(ctx, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	s := &stream{p, messages, wishes, now(), map[int64]*Watch{}, 0}
	for i := 0; i < len(wishes) && err == nil; i++ {
		wish := wishes[i]
		create := &pb.WatchCreateRequest{WatchId: int64(i + 1), Key: []byte(wish.Key),
			RangeEnd: []byte(wish.End), StartRevision: wish.From, PrevKv: wish.WithPrevious,
			Fragment: wish.Fragments, ProgressNotify: true}
		if wish.NoPut {
			create.Filters = append(create.Filters, pb.WatchCreateRequest_NOPUT)
		}
		if wish.NoDelete {
			create.Filters = append(create.Filters, pb.WatchCreateRequest_NODELETE)
		}
		request := &pb.WatchRequest_CreateRequest{CreateRequest: create}
		err = s.Send(&pb.WatchRequest{RequestUnion: request})
	}
	return s, err
}

// record notes one response of the stream.
func (s *stream) record(h *History, response *pb.WatchResponse) {
	id := response.WatchId
	switch {
	case response.Canceled && response.CompactRevision == 0:
		log.Fatalf("a watch at %v has ended: %v", s.client.Endpoints(), response)
	case response.Created:
		s.created++
		watch := s.wishes[id-1]
		if watch.From == 0 {
			watch.From = response.Header.Revision + 1
			watch.Created = now()
			s.wishes[id-1].From = watch.From
			s.tally.add("watches from now", 1)
		} else {
			s.tally.add("resumed watches", 1)
		}
		watch.URL = s.client.Endpoints()[0]
		watch.Start = s.start
		s.open[id] = &watch
		h.Watches = append(h.Watches, &watch)
	case id == allWatches:
		s.tally.add("progress answers", 1)
		for id := range s.open {
			s.advance(id, answerOf(response))
		}
	case s.open[id] == nil:
		log.Fatalf("an answer of %v has no open watch: %.500v", s.client.Endpoints(), response)
	default:
		answer := answerOf(response)
		s.count(s.open[id], answer)
		s.advance(id, answer)
	}
}

func (s *stream) advance(id int64, answer Answer) {
	s.open[id].Answers = append(s.open[id].Answers, answer)
	switch wish := &s.wishes[id-1]; {
	case answer.Compacted != 0:
		wish.From = answer.Compacted
		delete(s.open, id)
	case len(answer.Events) == 0:
		wish.From = answer.Revision + 1
	case !answer.Fragment:
		wish.From = answer.Events[len(answer.Events)-1].Modified + 1
	}
}

func (s *stream) count(watch *Watch, answer Answer) {
	s.tally.add("events", len(answer.Events))
	s.tally.add("events at "+watch.URL, len(answer.Events))
	if watch.WithPrevious {
		s.tally.add("events with prev_kv", len(answer.Events))
	}
	if watch.NoPut || watch.NoDelete {
		s.tally.add("events behind filters", len(answer.Events))
	}
	switch {
	case answer.Fragment:
		s.tally.add("fragments", 1)
	case answer.Compacted != 0:
		s.tally.add("compacted watches", 1)
	case len(answer.Events) == 0:
		s.tally.add("progress notices", 1)
	}
}

func (p program) anyWish() Watch {
	// To spare the processor, only the watch that keeps the log gets the bursts.
	allButBursts := Keys{"/", burstFolder}
	ranges := []Keys{allButBursts, prefix("/keys/"), prefix(p.anyFolder()), {Key: p.anyKey()},
		prefix("/locks/"), prefix("/leases/"), prefix("/bulk/"), prefix("/quiet/")}
	wish := Watch{Keys: ranges[p.Intn(len(ranges))], WithPrevious: p.oneIn(2),
		NoPut: p.oneIn(5), NoDelete: p.oneIn(5), Fragments: p.oneIn(2)}
	if !p.oneIn(3) {
		wish.From = p.anyRevision()
	}
	return wish
}

// watchAmong opens one stream after another. Each resumes all watches of the last but one.
func (p program) watchAmong(clients ...*clientv3.Client) {
	wishes := []Watch{{Keys: prefix(p.anyFolder())}}
	for len(wishes) < watchesPerStream {
		wishes = append(wishes, p.anyWish())
	}
	for p.pause(500 * time.Millisecond) {
		p.client = clients[p.Intn(len(clients))]
		p.watchForAWhile(wishes)
		wishes[1+p.Intn(watchesPerStream-1)] = p.anyWish()
	}
}

// watchForAWhile ends by waiting until its watches have come as far as the log was by then.
func (p program) watchForAWhile(wishes []Watch) {
	end := now() + Time(1+p.Intn(12))*time.Second
	// A deadline would reach the front end, and its error would look like a broken stream.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(end+patience-now(), cancel).Stop()
	s, err := p.openStream(ctx, wishes)
	if err != nil {
		return
	}
	// Progress shows a watch that has fallen silent. The first request meets watches that catch up.
	go func() {
		request := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
		for s.Send(&pb.WatchRequest{RequestUnion: request}) == nil {
			time.Sleep(2 * time.Second)
		}
	}()
	isOpen := s.readUntil(func() bool { return now() > end || p.running.Err() != nil })
	awaited := p.logged.Load()
	isOpen = isOpen && s.readUntil(func() bool { return s.hasReached(awaited) })
	if !isOpen && ctx.Err() == nil {
		// A stream that has broken owes nothing.
		return
	}
	if s.created < len(wishes) {
		log.Fatalf("%v has not created a watch within %v", p.client.Endpoints(), patience)
	}
	for _, watch := range s.open {
		watch.Awaited = awaited
	}
	p.tally.add("awaited watches", len(s.open))
}

// readUntil returns false if the stream ends first.
func (s *stream) readUntil(isDone func() bool) bool {
	for !isDone() {
		response, err := s.Recv()
		if err != nil {
			return false
		}
		s.with(func(h *History) { s.record(h, response) })
		if s.oneIn(1000) {
			s.pause(3 * time.Second)
		}
	}
	return true
}

func (s *stream) hasReached(revision int64) bool {
	for _, watch := range s.open {
		if !watch.hasReached(revision) {
			return false
		}
	}
	return s.created == len(s.wishes)
}

// keepLog watches all keys until the process ends, at one front end after another.
func (p program) keepLog() {
	for turn := 0; ; turn++ {
		p.client = p.admins[turn%len(p.admins)]
		p.extendLog()
		time.Sleep(100 * time.Millisecond)
	}
}

func (p program) extendLog() {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	wish := Watch{Keys: prefix("/"), From: p.logged.Load() + 1, WithPrevious: true, Fragments: true}
	s, err := p.openStream(ctx, []Watch{wish})
	if err != nil {
		return
	}
	var pieces []*pb.WatchResponse
	for {
		response, err := s.Recv()
		if err != nil {
			return
		}
		if response.Canceled {
			log.Fatalf("the watch of all keys has ended after %d: %v", p.logged.Load(), response)
		}
		if pieces = append(pieces, response); response.Fragment {
			continue
		}
		p.with(func(h *History) {
			for _, piece := range pieces {
				s.record(h, piece)
				h.appendToLog(answerOf(piece).Events)
			}
			p.logged.Store(h.lastRevision())
		})
		pieces = nil
	}
}

// appendToLog leaves gaps and repetitions for the checker to find.
func (h *History) appendToLog(events []Event) {
	for _, event := range events {
		for h.lastRevision() < event.Modified {
			h.Log = append(h.Log, nil)
		}
		event.Previous = nil
		h.Log[event.Modified-h.Base-1] = append(h.eventsAt(event.Modified), event)
	}
}
