package replica

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"
	"unsafe"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/wire"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/takeover"
)

const (
	// maxQueue limits the bytes queued for a peer. Only a peer whose acks are not required can fall
	// that far behind. Its stream is then closed, and its resync starts again.
	maxQueue = 64 << 20
	// joined is the largest payload that is copied after its header, so that both are sent together
	// in one system call. Longer payloads are written from their own buffers.
	joined = 32 << 10
	outBuf = 64 << 10
	// inlineLimit is how long the reader may wait for the backing store before another goroutine takes
	// over reading. Beacons and reads on the primary wait meanwhile.
	inlineLimit = 10 * time.Millisecond
)

// stream carries the messages of one volume to and from one worker process.
type stream struct {
	v    *Volume
	peer string
	conn *tls.Conn
	tcp  *batchConn // beneath conn
	r    *bufio.Reader
	done chan struct{} // closed when all reading and writing has stopped
	kick chan struct{}
	end  chan struct{} // closed by kill
	once sync.Once

	admits bool // both ends exchange core.MsgQueue and core.MsgAdmit

	reader  takeover.Guard
	readErr chan error // receives the result of the last reader

	mu struct {
		sync.Mutex
		queue  []item
		size   int
		taken  []item // being written
		spare  []item // backing array of the previous batch, for reuse
		nobody *sync.Cond
		busy   bool // a goroutine is sending
	}
	out []byte // owned by the goroutine that set busy
}

type item struct {
	msg core.Message
	own *block.Buf // private copy that holds msg.Data, or nil
}

func newStream(v *Volume, peer string, conn *tls.Conn, r *bufio.Reader) *stream {
	s := &stream{v: v, peer: peer, conn: conn, tcp: conn.NetConn().(*batchConn), r: r, done: make(chan struct{}),
		kick: make(chan struct{}, 1), end: make(chan struct{}), readErr: make(chan error, 1)}
	s.reader.Init(inlineLimit, func() func() { return s.runReader })
	s.mu.nobody = sync.NewCond(&s.mu.Mutex)
	return s
}

// kill closes the stream immediately and discards any data that the kernel has not yet sent.
func (s *stream) kill() {
	s.once.Do(func() {
		close(s.end)
		_ = multihome.Socket(s.tcp.Conn).SetLinger(0)
		_ = s.tcp.Close()
	})
}

// send queues a message. It never blocks.
func (s *stream) send(m *core.Send) {
	it := item{msg: m.Msg}
	if m.Late && len(m.Msg.Data) > 0 {
		it.own = block.Get(len(m.Msg.Data))
		copy(it.own.B, m.Msg.Data)
		it.msg.Data = it.own.B
	}
	s.mu.Lock()
	s.mu.queue = append(s.mu.queue, it)
	s.mu.size += len(it.msg.Data) + 64
	over := s.mu.size > maxQueue
	s.mu.Unlock()
	if over {
		s.v.log.Warn("closing replica connection because its send queue is full", zap.String("node", s.peer))
		s.kill()
	}
}

// flush sends the queued messages. It does so directly if the queue is short, no other goroutine is
// sending, and the peer is keeping up. Otherwise it leaves them to another goroutine.
func (s *stream) flush() {
	s.mu.Lock()
	switch {
	case s.mu.busy || len(s.mu.queue) == 0: // a busy sender drains the queue or wakes the writer
		s.mu.Unlock()
	case s.mu.size > outBuf+joined || s.tcp.hasUnsent():
		s.mu.Unlock()
		notify(s.kick)
	default:
		s.drain(false)
	}
}

// takeBack returns the buffer p to its owner. It copies p for queued messages, and waits for any
// message that is being written from p.
func (s *stream) takeBack(p []byte) {
	is := func(it *item) bool {
		return len(it.msg.Data) > 0 && it.own == nil && unsafe.SliceData(it.msg.Data) == unsafe.SliceData(p)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.mu.queue {
		if it := &s.mu.queue[i]; is(it) {
			it.own = block.Get(len(p))
			copy(it.own.B, p)
			it.msg.Data = it.own.B
		}
	}
	for i := 0; i < len(s.mu.taken); i++ {
		if is(&s.mu.taken[i]) {
			// A peer that is not reading must not block the caller.
			t := time.AfterFunc(200*time.Millisecond, s.kill)
			s.mu.nobody.Wait()
			t.Stop()
			i = -1
		}
	}
}

// write is the goroutine that sends the messages that flush could not send directly.
func (s *stream) write() {
	for {
		select {
		case <-s.end:
			return
		case <-s.kick:
		}
		s.mu.Lock()
		if s.mu.busy {
			s.mu.Unlock()
			continue
		}
		s.drain(true)
	}
}

// drain sends the queued messages. The caller holds mu, and drain unlocks it. If patient is set,
// drain blocks on the peer and also sends messages queued in the meantime. Otherwise it sends as
// much of one batch as the kernel accepts.
func (s *stream) drain(patient bool) {
	s.mu.busy = true
	s.tcp.begin(patient)
	var err error
	for {
		batch := s.mu.queue
		s.mu.queue, s.mu.taken, s.mu.size = s.mu.spare[:0], batch, 0
		s.mu.Unlock()
		out := s.out[:0]
		for i := range batch {
			it := &batch[i]
			if err == nil {
				out, err = s.put(out, &it.msg)
			}
			it.own.Free()
		}
		if err == nil && len(out) > 0 {
			_, err = s.conn.Write(out)
		}
		if err == nil {
			err = s.tcp.send()
		}
		s.out = out
		s.mu.Lock()
		clear(batch)
		s.mu.spare, s.mu.taken = batch, nil
		s.mu.nobody.Broadcast()
		if err != nil || !patient || len(s.mu.queue) == 0 {
			break
		}
	}
	s.mu.busy = false
	left := len(s.mu.queue) > 0 || s.tcp.hasUnsent()
	s.mu.Unlock()
	if err != nil {
		s.kill()
	} else if left {
		notify(s.kick)
	}
}

func (s *stream) put(out []byte, m *core.Message) ([]byte, error) {
	out, err := wire.Append(out, m)
	if err != nil {
		s.v.log.Error("cannot send a replication message", zap.String("node", s.peer), zap.Error(err))
		return out, err
	}
	if len(m.Data) <= joined {
		out = append(out, m.Data...)
	}
	if len(out) >= outBuf-joined || len(m.Data) > joined {
		if _, err = s.conn.Write(out); err == nil && len(m.Data) > joined {
			_, err = s.conn.Write(m.Data)
		}
		out = out[:0]
	}
	return out, err
}

var errReaderReplaced = errors.New("another goroutine has taken over reading")

// runReader reads the stream, and passes the result to serve unless another goroutine has taken over.
func (s *stream) runReader() {
	if err := s.read(); !errors.Is(err, errReaderReplaced) {
		s.reader.Stop()
		s.readErr <- err
	}
}

// read receives messages until the stream closes. Messages that arrive together are passed to core
// as one event.
func (s *stream) read() error {
	v := s.v
	r := wire.NewReader(s.r)
	var bufs []*block.Buf
	r.Alloc = func(n int) []byte {
		b := block.Get(n)
		bufs = append(bufs, b)
		return b.B
	}
	const most = 64
	msgs := make([]core.Message, 0, most)
	room := make([]core.Action, 0, most)
	for {
		msgs, bufs = msgs[:0], bufs[:0]
		for len(msgs) == 0 || len(msgs) < most && s.more(r) {
			msgs = append(msgs, core.Message{})
			if err := r.Next(&msgs[len(msgs)-1]); err != nil {
				return err
			}
		}
		now := v.o.Clock.Now()
		v.mu.Lock()
		if v.mu.streams[s.peer] != s { // dropped in the meantime
			v.mu.Unlock()
			return net.ErrClosed
		}
		for _, b := range bufs {
			v.mu.bufs[unsafe.SliceData(b.B)] = buffer{b, s}
		}
		if load := v.o.Mesh.readLoad.Load(); load != nil {
			v.mu.m.SetReadLoad(*load)
		}
		for i := range msgs {
			if !v.receiveAdmission(s, &msgs[i]) {
				v.mu.m.Receive(s.peer, &msgs[i], now)
			}
		}
		own := v.pump(room[:0])
		v.release()
		clear(msgs)
		if len(own) > 0 && !s.reader.Run(func() { v.runActionChain(own) }) {
			return errReaderReplaced
		}
		clear(own)
	}
}

// more reports whether another message can be read without blocking.
func (s *stream) more(r *wire.Reader) bool {
	for !r.Complete(s.r) {
		if !s.tcp.hasWholeRecord() {
			return false
		}
		if _, err := s.r.Peek(s.r.Buffered() + 1); err != nil {
			return false
		}
	}
	return true
}

// serve runs the stream until it closes.
func (s *stream) serve() {
	defer close(s.done)
	written := make(chan struct{})
	go func() {
		defer close(written)
		s.write()
	}()
	go s.runReader()
	err := <-s.readErr
	s.kill()
	<-written
	s.mu.Lock()
	for s.mu.busy {
		s.mu.nobody.Wait()
	}
	s.mu.busy = true // permanently, so that the queue is never read again
	s.mu.Unlock()
	v := s.v
	v.mu.Lock()
	for p, b := range v.mu.bufs {
		if b.from == s {
			delete(v.mu.bufs, p) // an action may still use it, so leave it to the garbage collector
		}
	}
	live := v.mu.streams[s.peer] == s
	if live {
		delete(v.mu.streams, s.peer)
	}
	delete(v.mu.leaving, s)
	v.mu.Unlock()
	if live {
		why := zap.Error(err)
		if errors.Is(err, io.EOF) {
			why = zap.Skip()
		}
		v.log.Info("replica connection closed", zap.String("node", s.peer), why)
		v.event(func(now env.Boot) { v.mu.m.Disconnected(s.peer, now) })
	}
}
