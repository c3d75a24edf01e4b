package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"time"
)

// Operations of NFSv4.1 (RFC 8881 section 16.2).
const (
	opCommit        = 5
	opGetFH         = 10
	opLookup        = 15
	opOpen          = 18
	opPutRootFH     = 24
	opExchangeID    = 42
	opCreateSession = 43
	opSequence      = 53
)

// xdr encodes an int as a word, a string with its length, and a []byte as it is.
func xdr(values ...any) (out []byte) {
	for _, v := range values {
		switch v := v.(type) {
		case int:
			out = binary.BigEndian.AppendUint32(out, uint32(v))
		case string:
			out = append(out, xdr(len(v), []byte(v), make([]byte, -len(v)&3))...)
		case []byte:
			out = append(out, v...)
		}
	}
	return out
}

type reply struct{ bytes.Buffer }

func (r *reply) word() int { return int(binary.BigEndian.Uint32(r.Next(4))) }

func (r *reply) opaque() []byte {
	n := r.word()
	return r.Next(n + -n&3)[:n]
}

// compound sends operations, and returns their results from the body of the first one on.
func compound(c net.Conn, ops ...[]byte) (*reply, error) {
	credential := string(xdr(0, "", 0, 0, 0)) // AUTH_SYS for root
	call := xdr(1, 0, 2, 100003, 4, 1, 1, credential, 0, "", "", 1, len(ops), bytes.Join(ops, nil))
	if _, err := c.Write(xdr(1<<31|len(call), call)); err != nil {
		return nil, err
	}
	var r reply
	if _, err := io.CopyN(&r, c, 4); err != nil {
		return nil, err
	}
	if _, err := io.CopyN(&r, c, int64(r.word()&^(1<<31))); err != nil {
		return nil, err
	}
	r.Next(24) // the RPC header
	if status := r.word(); status != 0 {
		return nil, fmt.Errorf("NFS error %d", status)
	}
	r.Next(16) // the tag, the count, and the operation and status of the first result
	return &r, nil
}

// dial connects from a privileged port, which exports require.
func dial(server string) (c net.Conn, err error) {
	for port := 700; port < 800 && c == nil; port++ {
		c, err = (&net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: time.Second}).Dial("tcp4", server+":2049")
	}
	return c, err
}

// inspect never completes its reclaims, so the server does not record it as a client.
func inspect(server, share, file string) error {
	c, err := dial(server)
	if err != nil {
		return err
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	r, err := compound(c, xdr(opExchangeID, 0, 0, rand.Text(), 0, 0, 0))
	if err != nil {
		return fmt.Errorf("EXCHANGE_ID: %w", err)
	}
	client, sequence := r.Next(8), r.word()
	r.Next(16) // the flags, the state protection and the minor ID
	out := map[string]string{"Owner": string(r.opaque()), "Scope": string(r.opaque())}
	channel := xdr(0, 4096, 4096, 1024, 8, 1, 0)
	if r, err = compound(c, xdr(opCreateSession, client, sequence, 0, channel, channel, 0, 1, 0)); err != nil {
		return fmt.Errorf("CREATE_SESSION: %w", err)
	}
	session, calls := r.Next(16), 0
	onFile := func(ops ...[]byte) (*reply, error) {
		calls++
		return compound(c, append([][]byte{xdr(opSequence, session, calls, 0, 0, 0), xdr(opPutRootFH),
			xdr(opLookup, share), xdr(opLookup, file)}, ops...)...)
	}
	if r, err = onFile(xdr(opGetFH), xdr(opCommit, 0, 0, 0)); err != nil {
		return fmt.Errorf("GETFH and COMMIT: %w", err)
	}
	r.Next(36 + 4*8) // the body of SEQUENCE, and four headers
	out["Handle"] = hex.EncodeToString(r.opaque())
	out["Verifier"] = hex.EncodeToString(r.Next(16)[8:])
	_, err = onFile(xdr(opOpen, 0, 1, 0, client, "owner", 0, 1, 0)) // for reading, with CLAIM_PREVIOUS
	out["Reclaim"] = fmt.Sprint(err)
	return json.NewEncoder(os.Stdout).Encode(out)
}
