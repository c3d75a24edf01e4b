package manager

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// maxOut is the number of bytes that a client may leave unread before it is disconnected.
const maxOut = 32 << 20

// session is a client's connection.
type session struct {
	m      *Manager
	id     uint32
	conn   *local.Conn
	pid    int
	note   string
	spaces map[uint64]*space // by the client's ID for them; used only by the reader

	kick chan struct{}
	mu   sync.Mutex
	out  []byte
	busy bool       // the writer goroutine is sending earlier output
	late delayTimer // wakes the writer goroutine for delayed frames
}

// newSession registers a session for c. It returns nil if the manager is closed.
func (m *Manager) newSession(c net.Conn) *session {
	se := &session{m: m, conn: local.Quick(c), pid: sockname.PeerPID(c), spaces: map[uint64]*space{},
		kick: make(chan struct{}, 1)}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return nil
	}
	se.late.do = se.wake
	m.mu.clients++
	se.id = m.mu.clients
	m.mu.sessions[se] = struct{}{}
	return se
}

// send queues a frame for the client and wakes the writer goroutine. It does not block.
func (se *session) send(f *local.Frame) {
	se.put(f)
	se.wake()
}

// put queues a frame for the next flush.
func (se *session) put(f *local.Frame) {
	se.mu.Lock()
	defer se.mu.Unlock()
	se.out = local.Append(se.out, f)
	if len(se.out) > maxOut {
		_ = se.conn.Close()
	}
}

// flush sends as much as the client's socket accepts without blocking. The writer goroutine sends
// the rest, so that lock decisions never wait for a client.
func (se *session) flush() {
	se.mu.Lock()
	if !se.busy {
		n, _ := se.conn.Try(se.out) // the writer goroutine will get any error too
		se.out = se.out[:copy(se.out, se.out[n:])]
	}
	left := len(se.out) > 0
	se.mu.Unlock()
	if left {
		se.wake()
	}
}

func (se *session) wake() {
	select {
	case se.kick <- struct{}{}:
	default:
	}
}

func (se *session) refuse(seq uint64, err error) {
	se.send(&local.Frame{Type: local.Reply, Seq: seq, Text: err.Error()})
}

// write runs the writer goroutine, which sends all queued frames in one batch each time it is
// woken.
func (se *session) write(ctx context.Context) {
	var b []byte
	for {
		select {
		case <-se.kick:
		case <-ctx.Done():
			return
		}
		se.mu.Lock()
		b, se.out = se.out, b[:0]
		se.busy = true
		se.mu.Unlock()
		if _, err := se.conn.Write(b); err != nil {
			_ = se.conn.Close() // this also stops the reader
			return
		}
		se.mu.Lock()
		se.busy = false
		left := len(se.out) > 0
		se.mu.Unlock()
		if left {
			se.wake()
		}
	}
}

// serve handles the client until it disconnects.
func (se *session) serve() {
	ctx, cancel := context.WithCancel(se.m.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { se.write(ctx) })
	bye, err := se.read(ctx, &wg)
	if err != nil && ctx.Err() == nil {
		se.m.o.Log.Debug("lock client disconnected", zap.Int("pid", se.pid), zap.Error(err))
	}
	cancel()
	se.late.stop()
	_ = se.conn.Close()
	se.m.mu.Lock()
	delete(se.m.mu.sessions, se)
	se.m.mu.Unlock()
	wg.Wait()

	for _, s := range se.spaces {
		s.handleDisconnect(se, bye)
	}
}

// read receives and dispatches requests. The result bye is true if the client closed the session
// with Bye.
func (se *session) read(ctx context.Context, wg *sync.WaitGroup) (bye bool, err error) {
	r, names := bufio.NewReaderSize(se.conn, 32<<10), new(local.Names)
	f, err := local.Read(r, names)
	if err != nil {
		return false, err
	}
	if f.Type != local.Hello {
		return false, fmt.Errorf("expected a hello frame first, got frame type %d", f.Type)
	}
	se.note = f.Note
	se.handleAsync(ctx, wg, f)
	var asked *space // lockspace with queued requests that are not being processed yet
	for {
		if asked != nil && !local.Ready(r) {
			asked.runInline()
			asked = nil
		}
		f, err := local.Read(r, names)
		if err != nil {
			return false, err
		}
		s := se.spaces[f.Space]
		if asked != nil && asked != s {
			asked.runInline()
			asked = nil
		}
		switch {
		case f.Type == local.Bye:
			return true, nil
		case f.Type == local.Open, f.Type == local.Resume:
			if err := se.open(f); err != nil {
				return false, err
			}
		case f.Type == local.List, f.Type == local.Tidy:
			se.handleAsync(ctx, wg, f)
		case s == nil:
			se.refuse(f.Seq, fmt.Errorf("lockspace %d is not open", f.Space))
		default:
			s.queueRequest(se, &f)
			asked = s
		}
	}
}

// open attaches the client to a lockspace. If it returns an error, the connection is closed.
func (se *session) open(f local.Frame) error {
	if se.spaces[f.Space] != nil {
		return fmt.Errorf("the client opened lockspace %d twice", f.Space)
	}
	name := f.Name
	if f.Type == local.Resume {
		name = f.Note
	}
	s, err := se.m.open(name, 1)
	switch {
	case errors.Is(err, errClosed):
		return err
	case err != nil:
		se.refuse(f.Seq, err)
		return nil
	}
	se.spaces[f.Space] = s
	if f.Type == local.Resume {
		s.queueRequest(se, &f)
		s.wake()
		return nil
	}
	s.do(func() { s.await(se, f.Seq) })
	return nil
}

// handleAsync handles a slow request concurrently with the client's other requests.
func (se *session) handleAsync(ctx context.Context, wg *sync.WaitGroup, f local.Frame) {
	wg.Go(func() {
		switch f.Type {
		case local.Hello:
			se.welcome(ctx, f)
		case local.List:
			se.list(ctx, f)
		case local.Tidy:
			if se.m.tidy(ctx) == nil {
				se.send(&local.Frame{Type: local.Reply, Seq: f.Seq, Status: uint64(core.Granted)})
			}
		}
	})
}

// moment is how long an Impatient client waits for a node lease. It waits at all because there is
// briefly no lease after a leader change.
const moment = time.Second

// welcome replies to a client's Hello once the node has a lease.
func (se *session) welcome(ctx context.Context, f local.Frame) {
	wait := ctx
	if f.Flags&local.Impatient != 0 {
		var stop context.CancelFunc
		wait, stop = context.WithTimeout(ctx, moment)
		defer stop()
	}
	r := local.Frame{Type: local.Reply, Seq: f.Seq, Status: uint64(core.Granted), Number: local.Version, Text: se.m.jobFile}
	if se.m.awaitLease(wait) != nil {
		r.Status = uint64(core.Again)
	}
	se.send(&local.Frame{Type: local.Lease, Number: uint64(se.m.end.Load())})
	se.send(&r)
}

func (se *session) list(ctx context.Context, f local.Frame) {
	all, err := se.m.holders(ctx, f.Note, f.Name)
	var b []byte
	if err == nil {
		b, err = json.Marshal(all)
	}
	if err == nil && len(b) > local.MaxFrame/2 {
		err = fmt.Errorf("the lockspace has too many locks to list (%d): specify a resource", len(all))
	}
	if err != nil {
		se.refuse(f.Seq, err)
		return
	}
	se.send(&local.Frame{Type: local.Reply, Seq: f.Seq, Status: uint64(core.Granted), Value: b, Has: true})
}
