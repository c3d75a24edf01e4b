package plockrelay

import (
	"bufio"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// Relay is the keeper's side. It reads the device only during a session, so a worker of release 0.4.0 can still
// use the device directly.
type Relay struct {
	device *os.File
	raw    io.ReadWriter // raw reads and writes device

	mu      sync.Mutex
	at      Position
	pending []byte // the requests after at.Requests
}

// New returns a Relay for a device that supports read deadlines.
func New(device *os.File) *Relay {
	return &Relay{device: device, raw: Raw(device), at: Position{Keeper: rand.Uint64() | 1}}
}

// Serve serves one worker after another until ln is closed. A session starts only after the previous worker's last
// answer has reached the kernel.
func (r *Relay) Serve(ln net.Listener) {
	defer ln.Close() // a worker must not wait for a relay that has ended
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		r.serve(c)
	}
}

func (r *Relay) serve(c net.Conn) {
	defer c.Close()
	var worker Position
	if binary.Read(c, binary.NativeEndian, &worker) != nil {
		return
	}
	switch worker.Keeper {
	case 0: // the journal was removed, or a worker without a relay has continued it
		r.acknowledge(r.at.Requests + uint64(len(r.pending)/MessageLen))
	case r.at.Keeper:
		r.acknowledge(worker.Requests)
	}
	if binary.Write(c, binary.NativeEndian, r.at) != nil || r.device.SetReadDeadline(time.Time{}) != nil {
		return
	}

	var socket io.ReadWriter = c
	if f, ok := c.(File); ok {
		socket = Raw(f)
	}
	var sender sync.WaitGroup
	defer sender.Wait()
	defer func() { _ = r.device.SetReadDeadline(time.Unix(1, 0)) }() // the first call has succeeded
	in, frame := bufio.NewReader(socket), make([]byte, 1+MessageLen)
	for started := false; ; {
		if _, err := io.ReadFull(in, frame); err != nil {
			return
		}
		switch frame[0] {
		case frameAnswer:
			_, _ = r.raw.Write(frame[1:]) // the kernel refuses only malformed answers, which a retry would not fix
			r.at.Answers++
		case frameAck:
			r.acknowledge(binary.NativeEndian.Uint64(frame[1:]))
			if !started {
				started = true
				unsent := slices.Clone(r.pending)
				sender.Go(func() { r.sendRequests(c, socket, unsent) })
			}
		}
	}
}

// acknowledge forgets the requests up to the given number. It ignores a number that the relay has not reached.
func (r *Relay) acknowledge(requests uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := requests - r.at.Requests; n <= uint64(len(r.pending)/MessageLen) {
		r.at.Requests, r.pending = requests, r.pending[n*MessageLen:]
	}
}

// sendRequests sends unsent and then each new request, until the connection fails or the device's deadline passes.
// It writes to c through socket.
func (r *Relay) sendRequests(c net.Conn, socket io.Writer, unsent []byte) {
	request := make([]byte, MessageLen)
	for ; ; unsent = request {
		if _, err := socket.Write(unsent); err != nil {
			return
		}
		if n, _ := r.raw.Read(request); n != MessageLen {
			if half, ok := c.(interface{ CloseWrite() error }); ok {
				_ = half.CloseWrite() // the worker then ends the session, and its last answers still arrive
			}
			return
		}
		r.mu.Lock()
		r.pending = append(r.pending, request...)
		r.mu.Unlock()
	}
}
