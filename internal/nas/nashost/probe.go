package nashost

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
)

// Probe sends a request to the NFS or SMB server at an address in the namespace, and checks the
// reply.
func (in Instance) Probe(ctx context.Context, to netip.AddrPort) error {
	exchange := negotiateSMB
	if to.Port() == PortNFS {
		exchange = pingNFS
	}
	var c net.Conn
	err := in.within(func() (err error) {
		c, err = new(net.Dialer).DialTCP(ctx, "tcp4", netip.AddrPort{}, to)
		return err
	})
	if err == nil {
		defer c.Close()
		defer context.AfterFunc(ctx, func() { c.Close() })()
		if err = exchange(c); err != nil && ctx.Err() != nil {
			err = errors.New("no reply in time")
		}
	}
	if err != nil {
		return fmt.Errorf("%s request to %s: %w", ProtocolOf(to.Port()), to, err)
	}
	return nil
}

// roundTrip sends one message and receives one. Both protocols put the length into the low bits of
// a four-byte prefix.
func roundTrip(c io.ReadWriter, flags uint32, request []byte) ([]byte, error) {
	if _, err := c.Write(append(words(flags|uint32(len(request))), request...)); err != nil {
		return nil, err
	}
	var prefix uint32
	if err := binary.Read(c, binary.BigEndian, &prefix); err != nil {
		return nil, err
	}
	reply := make([]byte, uint16(prefix))
	_, err := io.ReadFull(c, reply)
	return reply, err
}

func words(values ...uint32) (out []byte) {
	for _, v := range values {
		out = binary.BigEndian.AppendUint32(out, v)
	}
	return out
}

// pingNFS calls the NULL procedure of NFSv4, which needs a free thread of nfsd (RFC 5531 section 9).
func pingNFS(c io.ReadWriter) error {
	const lastFragment, xid, call, reply, rpcVersion, program, version = 1 << 31, 1, 0, 1, 2, 100003, 4
	got, err := roundTrip(c, lastFragment, words(xid, call, rpcVersion, program, version, 0, 0, 0, 0, 0))
	if err == nil && !bytes.Equal(got, words(xid, reply, 0, 0, 0, 0)) {
		err = fmt.Errorf("unexpected reply %.32x", got)
	}
	return err
}

// negotiateSMB negotiates SMB 2.0.2, for which smbd must start a process (MS-SMB2 2.2.1 and 2.2.3).
func negotiateSMB(c io.ReadWriter) error {
	const header, body, magic = 64, 36, "\xfeSMB"
	request := make([]byte, header+body, header+body+2)
	copy(request, magic)
	request[4], request[header] = header, body
	request[header+2], request[header+4] = 1, 1 // one dialect; signing is enabled
	got, err := roundTrip(c, 0, append(request, 2, 2))
	if err == nil && (len(got) < header || string(got[:4]) != magic || binary.LittleEndian.Uint32(got[8:]) != 0) {
		err = fmt.Errorf("unexpected reply %.32x", got)
	}
	return err
}
