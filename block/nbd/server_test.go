package nbd

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"path/filepath"
	"sync"
	"testing"
)

// server is a scriptable NBD server that disconnects, fails and loses data on demand. Protocol
// conformance is tested against nbdkit and qemu-nbd instead.
type server struct {
	t    *testing.T
	sock string
	wg   sync.WaitGroup

	mu    sync.Mutex
	l     net.Listener // nil: down
	conns map[net.Conn]bool
	data  []byte
	flags uint16
	noGo  bool
	most  uint32 // maximum length of a command without data; 0 = any
	// holes enables structured replies and block status. A written page, even of zeroes, is not a
	// hole until it is trimmed.
	holes   bool
	context uint32 // ID of base:allocation, different for each connection
	held    map[uint64]bool
	// on is called before each command. It can fail the command with an errno, or make the server
	// disconnect without executing it.
	on func(cmd uint16, off uint64) (errno uint32, hangUp bool)
	n  map[uint16]int // commands seen
}

func newServer(t *testing.T, size int) *server {
	s := &server{t: t, sock: filepath.Join(t.TempDir(), "s"), data: make([]byte, size), conns: map[net.Conn]bool{},
		n: map[uint16]int{}, held: map[uint64]bool{},
		flags: xHasFlags | xFlush | xFUA | xTrim | xWriteZeroes}
	s.up()
	t.Cleanup(func() { s.down(); s.wg.Wait() })
	return s
}

func (s *server) up() {
	l, err := net.Listen("unix", s.sock)
	if err != nil {
		s.t.Fatal(err)
	}
	s.mu.Lock()
	s.l = l
	s.mu.Unlock()
	s.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.mu.Lock()
			if s.l != l {
				_ = c.Close()
			}
			s.conns[c] = true
			s.mu.Unlock()
			s.wg.Go(func() {
				_ = s.serve(c)
				_ = c.Close()
				s.mu.Lock()
				delete(s.conns, c)
				s.mu.Unlock()
			})
		}
	})
}

// down stops listening and closes all connections.
func (s *server) down() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.l != nil {
		_ = s.l.Close()
		s.l = nil
	}
	for c := range s.conns {
		_ = c.Close()
	}
}

func (s *server) count(cmd uint16) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.n[cmd]
}

func (s *server) set(on func(cmd uint16, off uint64) (uint32, bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.on = on
}

var be = binary.BigEndian

func (s *server) serve(c net.Conn) error {
	hello := be.AppendUint64(be.AppendUint64(nil, magicServer), magicOption)
	if _, err := c.Write(be.AppendUint16(hello, flagFixedNewstyle|flagNoZeroes)); err != nil {
		return err
	}
	var b [32]byte
	if _, err := io.ReadFull(c, b[:4]); err != nil {
		return err
	}
	for {
		if _, err := io.ReadFull(c, b[:16]); err != nil {
			return err
		}
		opt, n := be.Uint32(b[8:]), be.Uint32(b[12:])
		if _, err := io.CopyN(io.Discard, c, int64(n)); err != nil {
			return err
		}
		s.mu.Lock()
		size, flags, noGo, holes := uint64(len(s.data)), s.flags, s.noGo, s.holes
		if opt == optSetMetaContext {
			s.context++
		}
		context := s.context
		s.mu.Unlock()
		reply := func(typ uint32, p []byte) error {
			r := be.AppendUint32(be.AppendUint64(nil, magicOptReply), opt)
			r = be.AppendUint32(be.AppendUint32(r, typ), uint32(len(p)))
			_, err := c.Write(append(r, p...))
			return err
		}
		switch {
		case opt == optStructuredReply && holes:
			if err := reply(repAck, nil); err != nil {
				return err
			}
			continue
		case opt == optSetMetaContext && holes:
			if err := errors.Join(reply(repMetaContext, append(be.AppendUint32(nil, context), "base:allocation"...)),
				reply(repAck, nil)); err != nil {
				return err
			}
			continue
		case opt == optExportName:
			if _, err := c.Write(be.AppendUint16(be.AppendUint64(nil, size), flags)); err != nil {
				return err
			}
			return s.transmission(c, context)
		case opt == optGo && !noGo:
			info := be.AppendUint16(be.AppendUint64(be.AppendUint16(nil, infoExport), size), flags)
			if err := errors.Join(reply(repInfo, info), reply(repAck, nil)); err != nil {
				return err
			}
			return s.transmission(c, context)
		}
		if err := reply(repErrUnsup, nil); err != nil {
			return err
		}
	}
}

func (s *server) transmission(c net.Conn, context uint32) error {
	var b [requestLen]byte
	for {
		if _, err := io.ReadFull(c, b[:]); err != nil {
			return err
		}
		cmd, off, n := be.Uint16(b[6:]), be.Uint64(b[16:]), be.Uint32(b[24:])
		var p []byte
		if cmd == cmdWrite {
			p = make([]byte, n)
			if _, err := io.ReadFull(c, p); err != nil {
				return err
			}
		}
		s.mu.Lock()
		s.n[cmd]++
		on := s.on
		s.mu.Unlock()
		var errno uint32
		if on != nil {
			var hangUp bool
			if errno, hangUp = on(cmd, off); hangUp {
				return nil
			}
		}
		s.mu.Lock()
		if s.most > 0 && n > s.most && (cmd == cmdTrim || cmd == cmdWriteZeroes) {
			errno = 22
		}
		r := be.AppendUint32(be.AppendUint32(nil, magicSimple), errno)
		r = append(r, b[8:16]...)
		if errno == 0 {
			r = s.done(r, cmd, off, n, p, context)
		}
		s.mu.Unlock()
		if cmd == cmdDisc {
			return nil
		}
		if _, err := c.Write(r); err != nil {
			return err
		}
	}
}

const page = 4096 // the allocation unit of the server's store

// done executes a command and completes its reply, whose header is already in r.
func (s *server) done(r []byte, cmd uint16, off uint64, n uint32, p []byte, context uint32) []byte {
	hold := func(on bool) {
		for k := off / page; k <= (off+uint64(n)-1)/page; k++ {
			s.held[k] = on
		}
	}
	chunk := func(typ uint16, p []byte) []byte {
		c := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, magicChunk), chunkDone), typ)
		c = append(c, r[8:16]...)
		return append(be.AppendUint32(c, uint32(len(p))), p...)
	}
	switch cmd {
	case cmdRead:
		if !s.holes {
			return append(r, s.data[off:][:n]...)
		}
		return chunk(chunkOffsetData, append(be.AppendUint64(nil, off), s.data[off:][:n]...))
	case cmdWrite:
		copy(s.data[off:], p)
		hold(true)
	case cmdWriteZeroes:
		clear(s.data[off:][:n])
		hold(true)
	case cmdTrim: // whole pages only
		for k := (off + page - 1) / page; (k+1)*page <= off+uint64(n); k++ {
			clear(s.data[k*page:][:page])
			s.held[k] = false
		}
	case cmdBlockStatus:
		b := be.AppendUint32(nil, context)
		for at, end := off, off+uint64(n); at < end; at = (at/page + 1) * page {
			state := uint32(stateHole | stateZero)
			if s.held[at/page] {
				state = 0
			}
			b = be.AppendUint32(be.AppendUint32(b, uint32(min((at/page+1)*page, end)-at)), state)
		}
		return chunk(chunkBlockStatus, b)
	}
	return r
}

// pages returns the number of allocated pages.
func (s *server) pages() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, held := range s.held {
		if held {
			n++
		}
	}
	return n
}
