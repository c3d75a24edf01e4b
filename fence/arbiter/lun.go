// A cluster's record is stored in the first logical block of the LUN. The format is frozen.
// Integers are big-endian, and the rest of the block is zero.
//
//	 0         8        12       16             16+n
//	+---------+--------+--------+--------------+
//	| "BHARBIT1" | n u32 | crc32c | JSON of race.Record |
//	+---------+--------+--------+--------------+
//
// The checksum (Castagnoli) covers the JSON. A block of zeros has no record. A block with any other
// content is foreign and is never overwritten.

package arbiter

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
)

const lunMagic = "BHARBIT1"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrForeign means that the block contains something other than this cluster's record.
var ErrForeign = errors.New("the first block of the LUN contains other data")

func encodeBlock(r race.Record, size int) ([]byte, error) {
	b := make([]byte, size)
	if r == (race.Record{}) {
		return b, nil
	}
	j, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	if 16+len(j) > size {
		return nil, fmt.Errorf("the record (%d bytes) does not fit in a block of %d bytes", len(j), size)
	}
	copy(b, lunMagic)
	binary.BigEndian.PutUint32(b[8:], uint32(len(j)))
	binary.BigEndian.PutUint32(b[12:], crc32.Checksum(j, castagnoli))
	copy(b[16:], j)
	return b, nil
}

func decodeBlock(b []byte) (r race.Record, err error) {
	if len(bytes.Trim(b, "\x00")) == 0 {
		return r, nil
	}
	if len(b) < 16 || string(b[:8]) != lunMagic {
		return r, fmt.Errorf("%w: use a dedicated LUN for the arbiter", ErrForeign)
	}
	n := binary.BigEndian.Uint32(b[8:])
	if int64(n) > int64(len(b)-16) || crc32.Checksum(b[16:16+n], castagnoli) != binary.BigEndian.Uint32(b[12:]) {
		return r, errors.New("the arbiter record is corrupt")
	}
	if err := json.Unmarshal(b[16:16+n], &r); err != nil {
		return r, fmt.Errorf("read the arbiter record: %w", err)
	}
	return r, nil
}

// lun is an arbiter on a LUN of another storage system. Each call logs in again, because tiebreaks
// are rare, and a session from before the network failure would cost a timeout.
type lun struct {
	spec Spec
	opts Options
	mu   sync.Mutex // serializes logins, because a second one would replace the first session
}

func openLUN(s Spec, o Options) (Arbiter, error) {
	if _, err := initiator.ParseURL(s.url()); err != nil {
		return nil, err
	}
	return &lun{spec: s, opts: o}, nil
}

func (l *lun) with(ctx context.Context, fn func(d *initiator.Device) error) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer func() {
		if err != nil {
			err = fmt.Errorf("arbiter %s: %w", l.spec.Address, err)
		}
	}()
	// Use a separate ISID, because the kernel of the same host may use other LUNs of that target.
	d, err := initiator.OpenURL(ctx, l.spec.url(),
		initiator.Config{InitiatorName: l.opts.Initiator, Host: l.opts.Initiator + " arbiter", Path: l.opts.Session,
			LoginTimeout: 5 * time.Second, LogoutTimeout: time.Second, NopInterval: -1})
	if err != nil {
		return err
	}
	defer d.Close()
	dev, ok := d.(*initiator.Device)
	if !ok {
		return fmt.Errorf("%T does not support COMPARE AND WRITE", d)
	}
	return fn(dev)
}

func (l *lun) read(ctx context.Context, d *initiator.Device) ([]byte, race.Record, error) {
	b := make([]byte, d.Info().BlockSize)
	if err := d.ReadAt(ctx, b, 0); err != nil {
		return nil, race.Record{}, err
	}
	r, err := decodeBlock(b)
	if err == nil && r.Cluster != "" && r.Cluster != l.opts.Cluster {
		err = fmt.Errorf("%w: the arbiter record of cluster %s", ErrForeign, r.Cluster)
	}
	return b, r, err
}

// Read implements Arbiter.
func (l *lun) Read(ctx context.Context) (r race.Record, err error) {
	err = l.with(ctx, func(d *initiator.Device) error {
		_, r, err = l.read(ctx, d)
		return err
	})
	return r, err
}

// Swap implements Arbiter.
func (l *lun) Swap(ctx context.Context, old, next race.Record) (r race.Record, err error) {
	err = l.with(ctx, func(d *initiator.Device) error {
		was, have, err := l.read(ctx, d)
		r = have
		if err != nil || have != old {
			return err
		}
		b, err := encodeBlock(next, len(was))
		if err != nil {
			return err
		}
		err = d.CompareAndWrite(ctx, 0, was, b)
		if err != nil && !errors.Is(err, initiator.ErrMiscompare) {
			return err
		}
		// The record must be durable before it counts, and the array may have a write cache. The
		// result is then read back, even if the other voter won.
		if err := d.Flush(ctx); err != nil {
			return err
		}
		_, r, err = l.read(ctx, d)
		return err
	})
	return r, err
}

// Home implements Arbiter.
func (l *lun) Home(ctx context.Context) (h Home, err error) {
	u, err := initiator.ParseURL(l.spec.url())
	if err != nil {
		return h, err
	}
	if h.Host, _, err = net.SplitHostPort(u.Portal.HostPort()); err != nil {
		return h, fmt.Errorf("arbiter %s: %w", l.spec.Address, err)
	}
	err = l.with(ctx, func(d *initiator.Device) error {
		ds, err := d.Identify(ctx)
		for _, x := range ds {
			if x.Type == scsi.DesignatorNAA && x.Assoc == scsi.AssocLU {
				h.Disks = append(h.Disks, hex.EncodeToString(x.Value))
			}
		}
		return err
	})
	return h, err
}

// Close implements Arbiter.
func (l *lun) Close() error { return nil }
