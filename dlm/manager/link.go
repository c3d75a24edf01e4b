package manager

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The frames between managers have this layout:
//
//	length  big-endian, 4 bytes: the length of the rest of the frame
//	kind    byte
//	what    uvarint: the number of a lockspace on this connection, or of a query
//	rest    dlm/wire messages, a name, or JSON
const (
	frameName     byte = iota + 1 // assigns the number in what to the lockspace named in rest
	frameMessages                 // messages of one lockspace
	frameAsk                      // a query for locks
	frameAnswer                   // the answer to a query
	framePing
)

const (
	maxFrame = 64 << 20
	// beat is the heartbeat interval of a link, and silence is how long the other node may send
	// nothing before the link is closed.
	beat    = time.Second
	silence = 10 * time.Second
	redial  = 100 * time.Millisecond
	// answerTime is how long another node may take to answer a query for its locks.
	answerTime = 5 * time.Second
)

// link sends messages to another node, in order, over a single connection. If the connection
// breaks, messages may be lost. The link is then closed, and the lockspaces that used it need a new
// generation.
type link struct {
	m      *Manager
	id     uint32
	ctx    context.Context
	cancel context.CancelFunc
	kick   chan struct{}
	shared atomic.Bool // a lockspace depends on this link

	mu    sync.Mutex
	out   []byte
	names map[string]uint64
	late  delayTimer // flushes delayed frames
}

// link returns the link to a node, and creates it if necessary.
func (m *Manager) link(id uint32) *link {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.mu.links[id]; l != nil {
		return l
	}
	l := &link{m: m, id: id, kick: make(chan struct{}, 1), names: map[string]uint64{}}
	l.ctx, l.cancel = context.WithCancel(m.ctx)
	l.late.do = l.wake
	if !m.mu.closed {
		m.mu.links[id] = l
		m.wg.Go(l.run)
	}
	return l
}

// unlink closes the link to a node, because the node's incarnation or address is no longer current.
func (m *Manager) unlink(id uint32) {
	m.mu.Lock()
	l := m.mu.links[id]
	m.mu.Unlock()
	if l != nil {
		l.shutDown()
	}
}

// shutDown closes the link and notifies the lockspaces.
func (l *link) shutDown() {
	l.cancel()
	l.late.stop()
	l.m.mu.Lock()
	if l.m.mu.links[l.id] == l {
		delete(l.m.mu.links, l.id)
	}
	l.m.mu.Unlock()
	for _, s := range l.m.all() {
		s.do(func() { s.handleLinkClosed(l) })
	}
}

// run connects to the node and writes frames until the connection is closed.
func (l *link) run() {
	defer l.shutDown()
	c := l.dial()
	if c == nil {
		return
	}
	defer c.Close()
	defer context.AfterFunc(l.ctx, func() { _ = c.Close() })()
	l.m.wg.Go(func() { // the peer sends nothing, so Read only detects a close
		_, _ = c.Read(make([]byte, 1))
		l.cancel()
	})

	began := l.m.o.Clock.Now()
	t := time.NewTicker(beat)
	defer t.Stop()
	var b []byte
	for {
		select {
		case <-l.kick:
		case <-t.C:
			l.frame(framePing, 0, nil, false)
			if heard := max(began, l.m.lastFrameAt(l.id)); l.m.o.Clock.Now().Sub(heard) > silence {
				l.m.o.Log.Warn("peer lock manager is not responding", zap.Uint32("node", l.id), zap.Duration("for", silence))
				return
			}
		case <-l.ctx.Done():
			return
		}
		l.mu.Lock()
		b, l.out = l.out, b[:0]
		l.mu.Unlock()
		if len(b) == 0 {
			continue // already sent with the previous batch
		}
		if _, err := c.Write(b); err != nil {
			if l.ctx.Err() == nil {
				l.m.o.Log.Info("connection to peer lock manager lost", zap.Uint32("node", l.id), zap.Error(err))
			}
			return
		}
	}
}

func (l *link) dial() net.Conn {
	said := ""
	for {
		c, err := l.m.o.Dial(l.ctx, l.id)
		if err == nil {
			return c
		}
		if l.ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			l.m.o.Log.Info("cannot connect to peer lock manager", zap.Uint32("node", l.id), zap.Error(err))
		}
		if l.m.o.Clock.Sleep(l.ctx, redial) != nil {
			return nil
		}
	}
}

// frame queues a frame. If later is true, the frame may be delayed by up to patience. Frames for a
// closed link are dropped.
func (l *link) frame(kind byte, what uint64, rest []byte, later bool) {
	if l.ctx.Err() != nil {
		return
	}
	l.mu.Lock()
	l.append(kind, what, rest)
	l.mu.Unlock()
	if later {
		l.late.schedule()
		return
	}
	l.wake()
}

func (l *link) wake() {
	select {
	case l.kick <- struct{}{}:
	default:
	}
}

func (l *link) append(kind byte, what uint64, rest []byte) {
	at := len(l.out)
	l.out = append(l.out, 0, 0, 0, 0, kind)
	l.out = binary.AppendUvarint(l.out, what)
	l.out = append(l.out, rest...)
	binary.BigEndian.PutUint32(l.out[at:], uint32(len(l.out)-at-4))
}

// post sends messages of a lockspace. If later is true, they may be delayed briefly.
func (l *link) post(space string, messages []byte, later bool) {
	l.mu.Lock()
	n, known := l.names[space]
	if !known {
		n = uint64(len(l.names)) + 1
		l.names[space] = n
		l.append(frameName, n, []byte(space))
	}
	l.mu.Unlock()
	l.frame(frameMessages, n, messages, later)
}

// lastFrameTimes maps each node ID to the env.Boot at which the node's last frame arrived.
type lastFrameTimes struct{ sync.Map }

func (m *Manager) lastFrameAt(id uint32) env.Boot {
	at, _ := m.hears.LoadOrStore(id, new(atomic.Int64))
	return env.Boot(at.(*atomic.Int64).Load())
}

// Accept receives frames from another node's manager until the connection is closed.
func (m *Manager) Accept(from uint32, c net.Conn) error {
	defer c.Close()
	defer context.AfterFunc(m.ctx, func() { _ = c.Close() })()
	m.lastFrameAt(from)
	at, _ := m.hears.Load(from)
	names := map[uint64]string{}
	r := bufio.NewReaderSize(c, 64<<10)
	var head [4]byte
	var b []byte
	var said *space // lockspace with queued messages that are not being processed yet
	defer func() {
		if said != nil {
			said.wake()
		}
	}()
	for {
		if said != nil && !local.Ready(r) {
			said.runInline()
			said = nil
		}
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return err
		}
		n := binary.BigEndian.Uint32(head[:])
		if n < 2 || n > maxFrame {
			return fmt.Errorf("invalid frame from node %d: length of %d bytes is out of range", from, n)
		}
		if int(n) > cap(b) || cap(b) > roomy {
			b = make([]byte, n)
		}
		b = b[:n]
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		at.(*atomic.Int64).Store(int64(m.o.Clock.Now()))
		what, used := binary.Uvarint(b[1:])
		if used <= 0 {
			return fmt.Errorf("truncated frame from node %d", from)
		}

		rest := b[1+used:]
		switch b[0] {
		case frameName:
			names[what] = string(rest)
		case frameMessages:
			// If the lockspace does not exist, this is a new process that the other nodes still
			// mistake for its predecessor.
			s := m.space(names[what])
			if said != nil && said != s {
				said.runInline()
			}
			said = s
			if s != nil {
				s.queueMessages(from, rest)
			}
		case frameAsk:
			ask := bytes.Clone(rest)
			m.start(func() { m.respond(from, what, ask) })
		case frameAnswer:
			var a queryResponse
			if err := json.Unmarshal(rest, &a); err != nil {
				return fmt.Errorf("decode the response from node %d: %w", from, err)
			}
			m.asked.Lock()
			if got := m.asked.pending[what]; got != nil {
				delete(m.asked.pending, what)
				got <- a
			}
			m.asked.Unlock()
		}
	}
}
