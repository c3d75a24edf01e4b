// Package linktest measures the link between two storage workers. It runs on the replication port, so the
// measurement has the route, the firewall rules and the encryption of replication, and the control process carries
// no bulk data. docs/formats/networks.md describes the protocol.
package linktest

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/gauge"
)

// ALPN names the protocol.
const ALPN = "blockhouse-link-test/1"

// The control process posts to these paths on the socket of its storage worker (snapdata.Local).
const (
	// PathListen opens the replication port, which a node without replicas has not opened yet.
	PathListen = "/link-test/listen"
	// PathMeasure takes a Request, and returns an api.LinkMeasurement.
	PathMeasure = "/link-test/measure"
)

// Request names the other end of a measurement.
type Request struct {
	Node    string `json:"node"`
	Address string `json:"address"` // Address is the node's replication port on one of its networks.
}

// Timeout limits a measurement, including the handshake.
const Timeout = 6 * time.Second

const headerLen = 4

// Serve discards the data that arrives on c, and responds to each empty frame.
func Serve(c net.Conn) error {
	if err := c.SetDeadline(time.Now().Add(Timeout)); err != nil {
		return err
	}
	buf := make([]byte, gauge.MaxWrite)
	for {
		_, err := io.ReadFull(c, buf[:headerLen])
		switch n := binary.BigEndian.Uint32(buf); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
		case n > gauge.MaxWrite:
			err = errors.New("a frame of the link test is too long")
		case n == 0:
			_, err = c.Write([]byte{0})
		default:
			_, err = io.ReadFull(c, buf[:n])
		}
		if err != nil {
			return err
		}
	}
}

// Measure returns the round trip and the throughput of a connection to Serve. It takes about a second.
func Measure(ctx context.Context, c net.Conn) (m api.LinkMeasurement, err error) {
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()
	s := sender{c}
	if m.RoundTrip, _, err = gauge.Repeat(ctx, 50*time.Millisecond, func() error { return s.Flush(ctx) }); err != nil {
		return m, err
	}
	// The link is idle during the round trip at the end of a burst, so a long link needs longer bursts.
	burst := min(gauge.BurstTime+3*m.RoundTrip, 4*gauge.BurstTime)
	m.BytesPerSecond, _, err = gauge.Throughput(ctx, s,
		gauge.Load{Size: gauge.MaxWrite, Depth: 1, Burst: burst, Duration: 12 * burst})
	return m, err
}

// sender presents a connection as a gauge.Device.
type sender struct{ c net.Conn }

// Write sends p as one frame.
func (s sender) Write(_ context.Context, p []byte, _ int64) error {
	frame := net.Buffers{binary.BigEndian.AppendUint32(nil, uint32(len(p))), p}
	_, err := frame.WriteTo(s.c)
	return err
}

// Flush waits until the peer has received all frames.
func (s sender) Flush(context.Context) error {
	if _, err := s.c.Write(make([]byte, headerLen)); err != nil {
		return err
	}
	_, err := io.ReadFull(s.c, make([]byte, 1))
	return err
}
