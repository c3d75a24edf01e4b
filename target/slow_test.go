package target

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// TestSlowLink checks an initiator on a slow link, whose ping response is delayed by data in either
// direction. The session is reset only when no data moves.
func TestSlowLink(t *testing.T) {
	t.Parallel()
	const size, piece = 8 << 20, 8 << 10
	// The server sends no pings by itself. The test calls probe, so the real clock decides nothing.
	ready := func(t *testing.T) (*bench, *client, *conn) {
		d, err := mem.New(size, 512)
		if err != nil {
			t.Fatal(err)
		}
		b := newBench(t, Options{NopTimeout: time.Hour}, lunOn(0, d))
		c := b.ready(loginOpt{})
		// otherwise our side buffers everything at once
		if err := c.nc.(*net.TCPConn).SetReadBuffer(256 << 10); err != nil {
			t.Fatal(err)
		}
		return b, c, b.srv.list()[0].connections()[0]
	}
	// survives lets the ping timeout pass and reports whether the connection is still open.
	survives := func(c *conn) bool {
		c.backdate(time.Hour)
		c.probe(c.srv.now())
		select {
		case <-c.closed:
			return false
		default:
			return true
		}
	}
	moved := func(c *conn) bool { return c.traffic()-c.moved >= piece }
	reset := func(t *testing.T, b *bench, c *conn) {
		testwait.Until(t, "the connection is reset", patience, func() bool {
			return !survives(c) && len(b.srv.Sessions()) == 0
		})
	}

	t.Run("read", func(t *testing.T) {
		t.Parallel()
		b, c, conn := ready(t)
		c.send(c.command(0, scsi.Read(0, size/512), nil, size))
		p := make([]byte, 8*piece)
		timeouts := 0
		for got := 0; got < size/2; {
			n, err := c.nc.Read(p)
			if err != nil {
				t.Fatalf("after %d bytes: %v", got, err)
			}
			got += n
			if moved(conn) {
				timeouts++
				if !survives(conn) {
					t.Fatalf("reset after %d bytes", got)
				}
			}
		}
		if timeouts < 2 { // the first one only sends the ping
			t.Errorf("the target saw the data move %d times", timeouts)
		}
		reset(t, b, conn) // data that is only queued does not count
	})

	t.Run("write", func(t *testing.T) {
		t.Parallel()
		b, c, conn := ready(t)
		var h iscsi.BHS
		(&iscsi.NopOut{Immediate: true, ITT: 5, TTT: iscsi.ReservedTag, CmdSN: c.cmdSN, ExpStatSN: c.expSN}).Encode(&h)
		const long = 256 << 10
		h.SetDataLen(long)
		for pdu := append(h[:], bytes.Repeat([]byte{1}, long)...); len(pdu) > 0; {
			testwait.Until(t, "the data arrives", patience, func() bool { return conn.moved == 0 || moved(conn) })
			if !survives(conn) {
				t.Fatalf("reset with %d bytes to go", len(pdu))
			}
			n := min(len(pdu), piece)
			if _, err := c.nc.Write(pdu[:n]); err != nil {
				t.Fatalf("with %d bytes to go: %v", len(pdu), err)
			}
			pdu = pdu[n:]
		}
		reset(t, b, conn)
	})
}
