package floor

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

const bufferSize = 256 << 10

// socket is a blocking TCP connection with a buffer in each direction. Go's network poller does not
// know it, so its traffic wakes no other thread.
type socket struct {
	net.Conn // Conn is nil, because crypto/tls calls only Read and Write here.
	fd       int
	buffer   []byte // buffer's length limits how far a read fetches ahead.
	in, out  []byte
	noWait   bool // noWait makes Read fail if nothing is buffered.
	hold     bool // hold makes Write keep its data until flush is called or the buffer is full.
}

func newSocket(fd int) (*socket, error) {
	return &socket{fd: fd, buffer: make([]byte, bufferSize)}, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
}

// listen listens on a free port of the loopback address.
func listen() (fd int, addr netip.AddrPort, err error) {
	if fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0); err != nil {
		return 0, addr, err
	}
	loopback := [4]byte{127, 0, 0, 1}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: loopback}); err != nil {
		return 0, addr, err
	}
	name, err := unix.Getsockname(fd)
	if err != nil {
		return 0, addr, err
	}
	return fd, netip.AddrPortFrom(netip.AddrFrom4(loopback), uint16(name.(*unix.SockaddrInet4).Port)), unix.Listen(fd, 1)
}

func accept(listener int) (*socket, error) {
	fd, _, err := unix.Accept(listener)
	if err != nil {
		return nil, err
	}
	return newSocket(fd)
}

// Close closes the connection.
func (s *socket) Close() error { return unix.Close(s.fd) }

func (s *socket) read(p []byte) (int, error) {
	n, err := raw(unix.SYS_READ, uintptr(s.fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), 0)
	if err == nil && n == 0 {
		return 0, io.EOF
	}
	return n, err
}

// fill waits for input. The input buffer must be empty.
func (s *socket) fill() error {
	n, err := s.read(s.buffer)
	s.in = s.buffer[:n]
	return err
}

// Read implements io.Reader. Large reads bypass the buffer.
func (s *socket) Read(p []byte) (int, error) {
	if len(s.in) == 0 {
		if s.noWait {
			return 0, unix.EAGAIN // crypto/tls keeps a connection usable after a temporary error
		}
		if len(p) > 2*smallWrite {
			return s.read(p)
		}
		if err := s.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(p, s.in)
	s.in = s.in[n:]
	return n, nil
}

// readIfBuffered fills p from r, which is s or a layer above it. It returns false without waiting
// if the first byte has not arrived.
func (s *socket) readIfBuffered(r io.Reader, p []byte) (bool, error) {
	s.noWait = true
	n, err := r.Read(p)
	s.noWait = false
	if errors.Is(err, unix.EAGAIN) {
		return false, nil
	}
	if err == nil {
		_, err = io.ReadFull(r, p[n:])
	}
	return err == nil, err
}

// Write implements io.Writer.
func (s *socket) Write(p []byte) (int, error) {
	s.out = append(s.out, p...)
	if s.hold && len(s.out) < bufferSize {
		return len(p), nil
	}
	return len(p), s.flush()
}

func (s *socket) flush() error {
	for rest := s.out; len(rest) > 0; {
		n, err := raw(unix.SYS_WRITE, uintptr(s.fd), uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)), 0)
		if err != nil {
			return err
		}
		rest = rest[n:]
	}
	s.out = s.out[:0]
	return nil
}

// link is the TLS connection between the primary and a secondary.
type link struct {
	socket *socket
	tls    *tls.Conn
}

func dialSecondary(addr netip.AddrPort) (*link, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: addr.Addr().As4(), Port: int(addr.Port())}); err != nil {
		return nil, err
	}
	s, err := newSocket(fd)
	if err != nil {
		return nil, err
	}
	// Only the cost of encryption matters, so the secondary's certificate is not verified.
	return handshake(s, tls.Client(s, &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true}))
}

func acceptPrimary(s *socket) (*link, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return nil, err
	}
	return handshake(s, tls.Server(s, &tls.Config{SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}}))
}

func handshake(s *socket, c *tls.Conn) (*link, error) {
	err := c.Handshake()
	s.hold = true
	return &link{socket: s, tls: c}, err
}

// send encrypts the parts, and sends them with as few system calls as the buffer allows.
func (l *link) send(parts ...[]byte) error {
	for _, p := range parts {
		if len(p) == 0 {
			continue
		}
		if _, err := l.tls.Write(p); err != nil {
			return err
		}
	}
	return l.socket.flush()
}
