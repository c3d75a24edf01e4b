// Package floor is a minimal synchronous replicator, which shows how fast a replicated volume can
// be on a machine. The primary completes a write when every replica has written it with O_DIRECT,
// and a flush when every replica has called fdatasync. It replicates over TLS on the loopback
// network, and implements only as much iSCSI as the benchmark's libiscsi client needs.
//
// Each replica is a process with one thread. There are no range locks, leases, checksums, activity
// log or recovery, and any error stops the replica, so use it only with scratch files.
package floor

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxRequests = 64       // requests in progress
	maxLength   = 1 << 20  // bytes in one write
	maxBatch    = 16       // requests that start together
	smallWrite  = 32 << 10 // longer writes start alone, and always use asynchronous I/O
)

// A frame from the primary has the request's ID in byte 0, its length in bytes 4 to 7 and its offset
// in bytes 8 to 15. The data follows. A secondary acknowledges a request by sending its ID.
const frameSize = 16

// request is a write, or a flush if it has no data.
type request struct {
	id     byte
	data   []byte // data has the capacity maxLength.
	offset uint64
	// pending is the number of replicas that have not completed the request.
	pending int
	command // command is used only on the primary.
	iocb    iocb
}

// frontend is the protocol in which a replica receives requests.
type frontend interface {
	// receive processes one buffered message, and reports whether there was one.
	receive() (bool, error)
	// respond buffers the response to a request that is complete.
	respond(*request)
	// send sends the buffered responses.
	send() error
}

// replica is the state of one process.
type replica struct {
	disk        *disk
	requests    [maxRequests]request
	batch       []*request // batch holds the requests that have arrived and have not started.
	front       frontend
	secondaries []*link
	frames      []byte
	ack         [1]byte
}

// Serve runs a replica on the file at path, and calls listening with its address. A replica with
// secondaries is the primary, which serves one iSCSI client after another and returns only on an
// error. Any other replica is a secondary, which returns nil when its primary disconnects.
//
// Serve sets GOMAXPROCS to 1, so it needs a process of its own.
func Serve(path string, secondaries []netip.AddrPort, listening func(netip.AddrPort) error) (err error) {
	runtime.GOMAXPROCS(1)
	r := &replica{}
	if r.disk, err = openDisk(path); err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	buffers, err := unix.Mmap(-1, 0, maxRequests*maxLength, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return fmt.Errorf("allocate buffers: %w", err)
	}
	_ = unix.Madvise(buffers, unix.MADV_HUGEPAGE) // ordinary pages are only slower
	for i := range r.requests {
		r.requests[i] = request{id: byte(i), data: buffers[i*maxLength:][:0:maxLength]}
	}
	for _, addr := range secondaries {
		l, err := dialSecondary(addr)
		if err != nil {
			return fmt.Errorf("connect to the secondary %s: %w", addr, err)
		}
		r.secondaries = append(r.secondaries, l)
	}
	listener, addr, err := listen()
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	if err := listening(addr); err != nil {
		return err
	}
	for {
		s, err := accept(listener)
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		if len(secondaries) == 0 {
			l, err := acceptPrimary(s)
			if err != nil {
				return fmt.Errorf("accept the primary: %w", err)
			}
			return r.serve(s, &primaryLink{link: l, replica: r})
		}
		if err := errors.Join(r.serve(s, newSession(s, r)), s.Close()); err != nil {
			return err
		}
	}
}

// serve is the event loop. It returns nil when the other end closes s.
func (r *replica) serve(s *socket, front frontend) error {
	r.front = front
	fds := []unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}, {Fd: int32(r.disk.event), Events: unix.POLLIN}}
	for _, l := range r.secondaries {
		fds = append(fds, unix.PollFd{Fd: int32(l.socket.fd), Events: unix.POLLIN})
	}
	complete := r.complete
	for {
		if _, err := raw(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&fds[0])), uintptr(len(fds)), 0, 0); err != nil {
			return fmt.Errorf("poll: %w", err)
		}
		if fds[1].Revents != 0 {
			if err := r.disk.reap(&r.requests, complete); err != nil {
				return err
			}
		}
		for i, l := range r.secondaries {
			if fds[2+i].Revents == 0 {
				continue
			}
			if err := r.receiveAcks(l); err != nil {
				return fmt.Errorf("read from a secondary: %w", err)
			}
		}
		if err := front.send(); err != nil {
			return err
		}
		if fds[0].Revents == 0 {
			continue
		}
		if err := s.fill(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := r.receiveRequests(); err != nil {
			return err
		}
	}
}

func (r *replica) receiveAcks(l *link) error {
	if err := l.socket.fill(); err != nil {
		return err
	}
	for {
		if ok, err := l.socket.readIfBuffered(l.tls, r.ack[:]); !ok {
			return err
		}
		r.complete(&r.requests[r.ack[0]])
	}
}

// receiveRequests starts all buffered requests, in batches.
func (r *replica) receiveRequests() error {
	for more := true; more; {
		var err error
		if more, err = r.front.receive(); err != nil {
			return err
		}
		if n := len(r.batch); more && n < maxBatch && (n == 0 || len(r.batch[n-1].data) <= smallWrite) {
			continue
		}
		// The client can send more data while the batch starts.
		if err := errors.Join(r.front.send(), r.replicate(), r.disk.start(r.batch, r.complete)); err != nil {
			return err
		}
		r.batch = r.batch[:0]
	}
	return r.front.send()
}

// add adds a request whose data has arrived to the batch.
func (r *replica) add(q *request) {
	q.pending = 1 + len(r.secondaries)
	r.batch = append(r.batch, q)
}

// replicate sends the batch to the secondaries. Small writes share TLS records.
func (r *replica) replicate() error {
	if len(r.batch) == 0 || len(r.secondaries) == 0 {
		return nil
	}
	var large []byte // only the last write of a batch can be large
	r.frames = r.frames[:0]
	for _, q := range r.batch {
		r.frames = binary.BigEndian.AppendUint32(append(r.frames, q.id, 0, 0, 0), uint32(len(q.data)))
		r.frames = binary.BigEndian.AppendUint64(r.frames, q.offset)
		if len(q.data) > smallWrite {
			large = q.data
		} else {
			r.frames = append(r.frames, q.data...)
		}
	}
	for _, l := range r.secondaries {
		if err := l.send(r.frames, large); err != nil {
			return fmt.Errorf("write to a secondary: %w", err)
		}
	}
	return nil
}

// complete records that one replica has completed q.
func (r *replica) complete(q *request) {
	if q.pending--; q.pending == 0 {
		r.front.respond(q)
	}
}

// primaryLink is the frontend of a secondary.
type primaryLink struct {
	link    *link
	replica *replica
	frame   [frameSize]byte
	acks    []byte
}

func (p *primaryLink) receive() (bool, error) {
	if ok, err := p.link.socket.readIfBuffered(p.link.tls, p.frame[:]); !ok {
		return false, err
	}
	q := &p.replica.requests[p.frame[0]]
	q.data, q.offset = q.data[:binary.BigEndian.Uint32(p.frame[4:])], binary.BigEndian.Uint64(p.frame[8:])
	if _, err := io.ReadFull(p.link.tls, q.data); err != nil {
		return false, err
	}
	p.replica.add(q)
	return true, nil
}

func (p *primaryLink) respond(q *request) { p.acks = append(p.acks, q.id) }

func (p *primaryLink) send() error {
	acks := p.acks
	p.acks = p.acks[:0]
	return p.link.send(acks)
}

// raw makes a system call that may block, without notifying the Go scheduler, which would wake
// another thread. The scheduler's preemption signal interrupts the call about every 10 ms, and other
// goroutines run then.
//
//go:uintptrescapes
func raw(trap, a1, a2, a3, a4 uintptr) (int, error) {
	for {
		switch n, _, errno := unix.RawSyscall6(trap, a1, a2, a3, a4, 0, 0); errno {
		case 0:
			return int(n), nil
		case unix.EINTR:
			runtime.Gosched()
		default:
			return 0, errno
		}
	}
}
