package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// Errors of the protocol (NBD protocol, "Error values").
const (
	errnoPerm     = 1
	errnoIO       = 5
	errnoInval    = 22
	errnoNoSpace  = 28
	errnoNotSup   = 95
	errnoShutdown = 108
)

// errInvalid means that the request is invalid or unsupported and had no effect.
var errInvalid = errors.New("invalid request")

// errSlow means that writing zeroes would take as long as writing data.
var errSlow = errors.New("fast zeroing is not supported by this export")

// errnoFor maps an error to an NBD error value.
func errnoFor(r *request, err error) uint32 {
	switch {
	case errors.Is(err, block.ErrReadOnly):
		return errnoPerm
	case errors.Is(err, block.ErrOutOfRange) && (r.cmd == cmdWrite || r.cmd == cmdWriteZeroes),
		errors.Is(err, block.ErrNoSpace):
		return errnoNoSpace
	case errors.Is(err, block.ErrOutOfRange), errors.Is(err, block.ErrMisaligned), errors.Is(err, errInvalid):
		return errnoInval
	case errors.Is(err, errSlow):
		return errnoNotSup
	case errors.Is(err, block.ErrClosed), errors.Is(err, context.Canceled):
		return errnoShutdown
	}
	return errnoIO
}

// request is a request from a client.
type request struct {
	flags, cmd uint16
	cookie     uint64
	off        int64
	n          uint32
	data       *block.Buf // of a write
	memory     int64
}

// transmission reads requests until the client disconnects, and runs each in its own goroutine.
func (p *peer) transmission() error {
	var h [requestLen]byte
	for {
		if err := p.full(h[:]); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if m := binary.BigEndian.Uint32(h[:]); m != magicRequest {
			return clientError("invalid request magic %08x", m)
		}
		r := &request{
			flags: binary.BigEndian.Uint16(h[4:]), cmd: binary.BigEndian.Uint16(h[6:]),
			cookie: binary.BigEndian.Uint64(h[8:]),
			off:    int64(binary.BigEndian.Uint64(h[16:])), n: binary.BigEndian.Uint32(h[24:]),
		}
		if r.cmd == cmdDisc {
			return nil
		}
		if err := p.receive(r); err != nil {
			return err
		}
		p.work.Go(func() {
			p.do(r)
			r.data.Free()
			p.memory.Release(r.memory)
		})
	}
}

// receive waits until memory is available for a request's data, and reads the data of a write.
func (p *peer) receive(r *request) error {
	r.memory = leastMemory
	if (r.cmd == cmdRead || r.cmd == cmdWrite) && r.n <= maxPayload {
		r.memory = max(r.memory, int64(r.n))
	}
	if err := p.memory.Acquire(p.s.ctx, r.memory); err != nil {
		return err
	}
	if r.cmd != cmdWrite {
		return nil
	}
	var err error
	if r.n > maxPayload { // do rejects it
		_, err = io.CopyN(io.Discard, p.r, int64(r.n))
	} else {
		r.data = block.Get(int(r.n))
		err = p.full(r.data.B)
	}
	if err != nil {
		r.data.Free()
		p.memory.Release(r.memory)
	}
	return err
}

// do executes a request and sends the reply.
func (p *peer) do(r *request) {
	var payload []byte
	var statuses [][]byte
	err := p.checkSupported(r)
	if err == nil {
		switch r.cmd {
		case cmdRead:
			b := block.Get(int(r.n))
			defer b.Free()
			payload, err = b.B, p.s.o.Device.ReadAt(p.s.ctx, b.B, r.off)
		case cmdBlockStatus:
			statuses, err = p.status(r)
		default:
			err = p.change(r)
		}
	}
	if err != nil {
		p.fail(r, err)
		return
	}
	switch {
	case r.cmd == cmdBlockStatus:
		last := len(statuses) - 1
		for _, status := range statuses[:last] {
			p.flaggedChunk(r, 0, chunkBlockStatus, status)
		}
		p.chunk(r, chunkBlockStatus, statuses[last])
	case r.cmd != cmdRead || !p.structured:
		p.simple(r, 0, payload)
	case r.n == 0:
		p.chunk(r, chunkNone)
	default:
		p.chunk(r, chunkOffsetData, binary.BigEndian.AppendUint64(nil, uint64(r.off)), payload)
	}
}

// commands maps each supported command to the flags that it accepts. FUA is accepted on all of
// them, and ignored on those that do not write.
var commands = map[uint16]uint16{
	cmdRead: cmdFlagDF, cmdWrite: 0, cmdFlush: 0, cmdTrim: 0, cmdWriteZeroes: cmdFlagNoHole | cmdFlagFastZero,
	cmdBlockStatus: cmdFlagReqOne,
}

// checkSupported returns an error for a request that the export does not support.
func (p *peer) checkSupported(r *request) error {
	flags, known := commands[r.cmd]
	switch {
	case !known:
		return fmt.Errorf("%w: command %d is not supported", errInvalid, r.cmd)
	case r.flags&^(flags|cmdFlagFUA) != 0:
		return fmt.Errorf("%w: unsupported flags %#x for command %d", errInvalid, r.flags, r.cmd)
	case r.cmd == cmdBlockStatus && (len(p.active) == 0 || r.n == 0):
		return fmt.Errorf("%w: block status needs a metadata context and a nonzero length", errInvalid)
	case (r.cmd == cmdRead || r.cmd == cmdWrite) && r.n > maxPayload:
		return fmt.Errorf("%w: request of %d bytes exceeds the limit of %d", errInvalid, r.n, maxPayload)
	case (r.cmd == cmdWrite || r.cmd == cmdTrim || r.cmd == cmdWriteZeroes) && p.readOnly():
		return block.ErrReadOnly
	}
	return nil
}

// change executes a command that returns no data.
func (p *peer) change(r *request) error {
	ctx, d := p.s.ctx, p.s.o.Device
	var fl block.Flags
	if r.flags&cmdFlagFUA != 0 {
		fl = block.FUA
	}
	switch r.cmd {
	case cmdWrite:
		return d.WriteAt(ctx, r.data.B, r.off, fl)
	case cmdWriteZeroes:
		if c := d.Info().Caps; r.flags&cmdFlagFastZero != 0 && !(c.Thin && c.UnmapZeroes) {
			return errSlow
		}
		if r.flags&cmdFlagNoHole == 0 {
			fl |= block.MayUnmap
		}
		return d.WriteZeroes(ctx, r.off, int64(r.n), fl)
	case cmdTrim:
		if err := d.Unmap(ctx, r.off, int64(r.n)); err != nil || fl == 0 {
			return err
		}
	}
	return d.Flush(ctx)
}

// fail sends the error reply for a request that was rejected or did not complete.
func (p *peer) fail(r *request, err error) {
	errno := errnoFor(r, err)
	if errno == errnoIO {
		p.s.log.Error("NBD request failed", zap.Uint16("command", r.cmd), zap.Int64("offset", r.off),
			zap.Uint32("bytes", r.n), zap.Error(err))
	}
	if !p.structured {
		p.simple(r, errno, nil)
		return
	}
	text := strings.ToValidUTF8(err.Error(), "?")
	for len(text) > 1000 {
		text = strings.ToValidUTF8(text[:1000], "")
	}
	b := binary.BigEndian.AppendUint32(nil, errno)
	p.chunk(r, chunkError, append(binary.BigEndian.AppendUint16(b, uint16(len(text))), text...))
}

// simple sends a simple reply.
func (p *peer) simple(r *request, errno uint32, data []byte) {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 16), magicSimple)
	b = binary.BigEndian.AppendUint32(b, errno)
	p.answer(net.Buffers{binary.BigEndian.AppendUint64(b, r.cookie), data})
}

// chunk sends the last chunk of a structured reply.
func (p *peer) chunk(r *request, typ uint16, payload ...[]byte) {
	p.flaggedChunk(r, chunkDone, typ, payload...)
}

func (p *peer) flaggedChunk(r *request, flags, typ uint16, payload ...[]byte) {
	n := 0
	for _, b := range payload {
		n += len(b)
	}
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 20), magicChunk)
	b = binary.BigEndian.AppendUint16(b, flags)
	b = binary.BigEndian.AppendUint16(b, typ)
	b = binary.BigEndian.AppendUint64(b, r.cookie)
	p.answer(append(net.Buffers{binary.BigEndian.AppendUint32(b, uint32(n))}, payload...))
}

func (p *peer) answer(bufs net.Buffers) {
	p.write.Lock()
	defer p.write.Unlock()
	if _, err := bufs.WriteTo(p.c); err != nil {
		_ = p.c.Close() // stops the reader
	}
}
