package sharecheck

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// Operations of NFSv4.1 (RFC 8881 section 16.2).
const (
	opGetAttr         = 9
	opLookup          = 15
	opPutRootFH       = 24
	opExchangeID      = 42
	opCreateSession   = 43
	opDestroySession  = 44
	opSequence        = 53
	opDestroyClientID = 57
)

const (
	// maxReply limits the replies of a session, in bytes.
	maxReply = 4096
	// delayPause is the pause before a request that the server has delayed is repeated.
	delayPause = 200 * time.Millisecond
)

// nfsStatus is an error status of NFSv4 (RFC 8881 section 15.1).
type nfsStatus uint32

const statusDelay nfsStatus = 10008

func (s nfsStatus) Error() string {
	names := map[nfsStatus]string{1: "operation not permitted", 2: "not exported, or no such directory", 5: "I/O error",
		13: "permission denied", 70: "stale file handle"}
	if name, ok := names[s]; ok {
		return name
	}
	return fmt.Sprintf("NFS error %d", uint32(s))
}

type nfsSession struct {
	conn       io.ReadWriter
	client, id []byte
	calls      uint32
	sequence   uint32
}

// NFS creates an NFSv4.1 session, and opens the server's root directory. The client never completes
// its reclaims, so the server does not record it, and no grace period waits for it.
func NFS(ctx context.Context, conn net.Conn) (Session, error) {
	s := &nfsSession{conn: conn}
	const owner, verifierSize, clientSize, sessionSize = "blockhouse health check", 8, 8, 16
	// The new verifier makes the server discard an abandoned session of the same owner.
	reply, err := s.compound(clientSize+4, xdr(opExchangeID, []byte(rand.Text()[:verifierSize]), owner, 0, 0, 0))
	if err != nil {
		return nil, fmt.Errorf("register as a client: %w", err)
	}
	s.client = reply[:clientSize]
	channel := xdr(0, maxReply, maxReply, 1024, 8, 1, 0) // up to 8 operations in one slot
	if s.id, err = s.compound(sessionSize, xdr(opCreateSession, reply, 0, channel, channel, 0, 1, 0)); err != nil {
		return nil, fmt.Errorf("create a session: %w", err)
	}
	if err := s.readType(ctx); err != nil {
		return nil, fmt.Errorf("open the root directory: %w", err)
	}
	return s, nil
}

// open looks the share up, for which the kernel needs its export from mountd.
func (s *nfsSession) open(ctx context.Context, share string) error {
	err := s.readType(ctx, xdr(opLookup, share))
	if errors.As(err, new(nfsStatus)) {
		return refusal{fmt.Errorf("look up the share: %w", err)}
	}
	return err
}

// readType reads the type of the file to which lookups lead from the root directory.
func (s *nfsSession) readType(ctx context.Context, lookups ...[]byte) error {
	const typeAttribute = 1 << 1
	for ctx.Err() == nil {
		s.sequence++
		ops := append([][]byte{xdr(opSequence, s.id, s.sequence, 0, 0, 0), xdr(opPutRootFH)}, lookups...)
		if _, err := s.compound(0, append(ops, xdr(opGetAttr, 1, typeAttribute))...); !errors.Is(err, statusDelay) {
			return err
		}
		time.Sleep(delayPause)
	}
	return ctx.Err()
}

func (s *nfsSession) logout() error {
	_, err := s.compound(0, xdr(opDestroySession, s.id))
	if err == nil {
		_, err = s.compound(0, xdr(opDestroyClientID, s.client))
	}
	return err
}

// compound sends operations (RFC 5531 section 9), and returns size bytes of the first result.
func (s *nfsSession) compound(size int, ops ...[]byte) ([]byte, error) {
	const lastFragment, call, reply, rpcVersion, program, version, procedure, minorVersion = 1 << 31, 0, 1, 2, 100003, 4, 1, 1
	const authSys, nobody = 1, 65534
	s.calls++
	request := xdr(s.calls, call, rpcVersion, program, version, procedure, authSys, string(xdr(0, "", nobody, nobody, 0)), 0, "",
		"", minorVersion, len(ops), bytes.Join(ops, nil))
	if _, err := s.conn.Write(xdr(lastFragment|uint32(len(request)), request)); err != nil {
		return nil, err
	}
	var prefix uint32
	if err := binary.Read(s.conn, binary.BigEndian, &prefix); err != nil {
		return nil, err
	}
	got := make([]byte, min(prefix&^lastFragment, maxReply))
	if _, err := io.ReadFull(s.conn, got); err != nil {
		return nil, err
	}
	// After its status, a reply has an empty tag, a count, and the operation and status of the first result.
	const resultOffset = 5 * 4
	body, accepted := bytes.CutPrefix(got, xdr(s.calls, reply, 0, 0, "", 0))
	switch {
	case accepted && len(body) >= 4 && binary.BigEndian.Uint32(body) != 0:
		return nil, nfsStatus(binary.BigEndian.Uint32(body))
	case !accepted || len(body) < resultOffset+size:
		return nil, fmt.Errorf("unexpected reply %.48x", got)
	}
	return body[resultOffset:][:size], nil
}

// xdr encodes a number as a word, a string with its length, and bytes as they are (RFC 4506).
func xdr(values ...any) (out []byte) {
	for _, v := range values {
		switch v := v.(type) {
		case int:
			out = binary.BigEndian.AppendUint32(out, uint32(v))
		case uint32:
			out = binary.BigEndian.AppendUint32(out, v)
		case string:
			out = append(out, xdr(len(v), []byte(v), make([]byte, -len(v)&3))...)
		case []byte:
			out = append(out, v...)
		}
	}
	return out
}
