// This file implements the handshake that starts every cluster stream, inside TLS. The dialer sends
// a hello and the listener sends an answer. All integers are big-endian. A string is a u8 length
// followed by its bytes, except for the text of a refusal, which has a u16 length.
//
//	hello   "BHHS" | u16 version=1 | u16 body | SELF
//	answer  "BHHA" | u16 version=1 | u16 body | u8 code | text | (code 0:) SELF, (else:) u64 cluster incarnation
//	SELF    cluster | node | boot id | u64 incarnation | u64 applied index | u64 cluster incarnation |
//	        u64 index of the last entry in the log + 1 | u64 its term | u32 cluster format
//
// New fields may be appended to a body, because readers skip whatever follows the known fields.
// Older versions do not send the cluster incarnation, the position of the last entry or the format.
// These fields are 0 if they are missing.

package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/blockhouse-san/blockhouse/membership/pki"
)

const (
	helloMagic   = "BHHS"
	answerMagic  = "BHHA"
	helloVersion = 1
	maxFrame     = 4096
)

// Hello is the description of itself that a node sends in the handshake.
type Hello struct {
	Cluster     string // uuid
	Node        string
	BootID      string
	Incarnation uint64
	Index       uint64 // applied index of the node's cluster state
	// Life is the cluster incarnation that the node's Raft log belongs to. It increases when one
	// node's log becomes the log of the whole cluster, after a tiebreak between two voters or a
	// forced quorum.
	Life uint64
	// Log is the position of the node's last log entry. It is valid only if Logged is set.
	Log    Position
	Logged bool

	format uint32 // newest cluster format that the node supports; 0 if that is below 5
}

// Reason is the reason why a stream was refused. The strings are metric label values and must not
// change. Package pki defines the reasons that concern certificates.
type Reason string

// These reasons are used in addition to those of package pki.
const (
	BadFrame       Reason = "bad-frame"
	BadVersion     Reason = "bad-version"
	OldIncarnation Reason = "old-incarnation"
	UnknownNode    Reason = "unknown-node"
	RemovedNode    Reason = "removed-node"
	NotServed      Reason = "not-served"  // no handler for the protocol (yet)
	OtherLife      Reason = "other-life"  // the logs belong to different cluster incarnations
	OldVersion     Reason = "old-version" // the node does not support the format that the cluster requires
)

// codes maps wire codes to reasons. New entries may only be appended.
var codes = []Reason{
	1: Reason(pki.NoCertificate), 2: Reason(pki.OtherCluster), 3: Reason(pki.Untrusted), 4: Reason(pki.Expired),
	5: Reason(pki.NotYetValid), 6: Reason(pki.WrongName), 7: Reason(pki.WrongRole), 8: BadFrame, 9: BadVersion,
	10: OldIncarnation, 11: UnknownNode, 12: RemovedNode, 13: NotServed, 14: OtherLife, 15: OldVersion,
}

func (r Reason) code() byte {
	for i, c := range codes {
		if i > 0 && c == r {
			return byte(i)
		}
	}
	return byte(len(codes)) // a code that the peer does not know either, but never 0
}

// RefusedError describes a refused stream. Remote is false if this end refused the stream, and true
// if the other end refused it and sent the reason.
type RefusedError struct {
	Reason Reason
	Text   string
	Remote bool
	Life   uint64 // cluster incarnation of the remote end
}

func (e *RefusedError) Error() string {
	if e.Remote {
		return "refused by the peer (" + string(e.Reason) + "): " + e.Text
	}
	return "refused (" + string(e.Reason) + "): " + e.Text
}

func appendString(b []byte, s string) []byte {
	b = append(b, byte(len(s)))
	return append(b, s...)
}

func (h Hello) check() error {
	for _, s := range []string{h.Cluster, h.Node, h.BootID} {
		if len(s) > 255 {
			return fmt.Errorf("handshake of node %q: a field is too long (%d bytes)", h.Node, len(s))
		}
	}
	return nil
}

func (h Hello) appendBody(b []byte) []byte {
	b = appendString(b, h.Cluster)
	b = appendString(b, h.Node)
	b = appendString(b, h.BootID)
	b = binary.BigEndian.AppendUint64(b, h.Incarnation)
	b = binary.BigEndian.AppendUint64(b, h.Index)
	b = binary.BigEndian.AppendUint64(b, h.Life)
	var next, term uint64
	if h.Logged {
		next, term = h.Log.Index+1, h.Log.Term
	}
	b = binary.BigEndian.AppendUint64(b, next)
	b = binary.BigEndian.AppendUint64(b, term)
	return binary.BigEndian.AppendUint32(b, h.format)
}

func frame(magic string, body []byte) []byte {
	b := append([]byte(magic), 0, helloVersion)
	b = binary.BigEndian.AppendUint16(b, uint16(len(body)))
	return append(b, body...)
}

func encodeHello(h Hello) []byte { return frame(helloMagic, h.appendBody(nil)) }

func encodeAnswer(r Reason, text string, h Hello) []byte {
	if r == "" {
		return frame(answerMagic, h.appendBody([]byte{0, 0, 0}))
	}
	text = text[:min(len(text), 2048)]
	b := []byte{r.code()}
	b = binary.BigEndian.AppendUint16(b, uint16(len(text)))
	return frame(answerMagic, binary.BigEndian.AppendUint64(append(b, text...), h.Life))
}

var errShortBody = errors.New("truncated frame")

type cursor struct {
	b   []byte
	err error
}

func (c *cursor) take(n int) []byte {
	if c.err != nil || len(c.b) < n {
		c.err = errShortBody
		return make([]byte, n)
	}
	p := c.b[:n]
	c.b = c.b[n:]
	return p
}

func (c *cursor) u8() byte    { return c.take(1)[0] }
func (c *cursor) u16() uint16 { return binary.BigEndian.Uint16(c.take(2)) }
func (c *cursor) u64() uint64 { return binary.BigEndian.Uint64(c.take(8)) }
func (c *cursor) str() string { return string(c.take(int(c.u8()))) }

func (c *cursor) hello() Hello {
	h := Hello{Cluster: c.str(), Node: c.str(), BootID: c.str(), Incarnation: c.u64(), Index: c.u64(), Life: c.life()}
	if c.err == nil && len(c.b) >= 16 {
		if next, term := c.u64(), c.u64(); next > 0 {
			h.Log, h.Logged = Position{Term: term, Index: next - 1}, true
		}
	}
	if c.err == nil && len(c.b) >= 4 {
		h.format = binary.BigEndian.Uint32(c.take(4))
	}
	return h
}

// life reads the cluster incarnation. It returns 0 for older peers, which do not send it.
func (c *cursor) life() uint64 {
	if c.err != nil || len(c.b) < 8 {
		return 0
	}
	return c.u64()
}

// readFrame reads one frame and returns its body.
func readFrame(r io.Reader, magic string) ([]byte, *RefusedError) {
	var h [8]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("read handshake: %v", err)}
	}
	if string(h[:4]) != magic {
		return nil, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("handshake starts with %q, expected %q", h[:4], magic)}
	}
	if v := binary.BigEndian.Uint16(h[4:]); v != helloVersion {
		return nil, &RefusedError{Reason: BadVersion,
			Text: fmt.Sprintf("unsupported handshake version %d: this clusterd supports version %d", v, helloVersion)}
	}
	n := binary.BigEndian.Uint16(h[6:])
	if n > maxFrame {
		return nil, &RefusedError{Reason: BadFrame,
			Text: fmt.Sprintf("the handshake has %d bytes, but the limit is %d", n, maxFrame)}
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("read handshake: %v", err)}
	}
	return body, nil
}

func readHello(r io.Reader) (Hello, *RefusedError) {
	b, rerr := readFrame(r, helloMagic)
	if rerr != nil {
		return Hello{}, rerr
	}
	c := &cursor{b: b}
	h := c.hello()
	if c.err != nil {
		return Hello{}, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("read handshake request: %v", c.err)}
	}
	return h, nil
}

// readAnswer returns the listener's hello, or its refusal with Remote set.
func readAnswer(r io.Reader) (Hello, *RefusedError) {
	b, rerr := readFrame(r, answerMagic)
	if rerr != nil {
		return Hello{}, rerr
	}
	c := &cursor{b: b}
	code := c.u8()
	text := string(c.take(int(c.u16())))
	if code == 0 {
		h := c.hello()
		if c.err != nil {
			return Hello{}, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("read handshake response: %v", c.err)}
		}
		return h, nil
	}
	if c.err != nil {
		return Hello{}, &RefusedError{Reason: BadFrame, Text: fmt.Sprintf("read handshake response: %v", c.err)}
	}
	e := &RefusedError{Reason: Reason(fmt.Sprintf("code-%d", code)), Text: text, Remote: true, Life: c.life()}
	if int(code) < len(codes) {
		e.Reason = codes[code]
	}
	return Hello{}, e
}
