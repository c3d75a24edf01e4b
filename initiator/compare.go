package initiator

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// ErrMiscompare means that COMPARE AND WRITE found different data and wrote nothing.
var ErrMiscompare = errors.New("miscompare: the blocks do not contain the expected data")

// CompareAndWrite atomically replaces the data at off with now if that data equals old (SBC-4 5.5).
// Both buffers must be whole blocks and must not exceed the target's limit. ErrMiscompare means
// that the data differs from old. An aborted command is retried, so the data may be the caller's
// own: read it to find out. After any other error the write may or may not have happened.
func (d *Device) CompareAndWrite(ctx context.Context, off int64, old, now []byte) error {
	if len(old) != len(now) {
		return fmt.Errorf("compare and write %s lun %d: the expected data has %d bytes, but the new data has %d",
			d.s.target, d.lun, len(old), len(now))
	}
	i, err := d.begin(ctx, "compare and write", off, int64(len(now)))
	if err != nil {
		return err
	}
	defer d.leave()
	blocks := len(now) / i.BlockSize
	if blocks < 1 || blocks > 255 {
		return fmt.Errorf("compare and write %s lun %d: invalid length of %d blocks: must be 1 to 255",
			d.s.target, d.lun, blocks)
	}
	c := scsi.CompareAndWrite(uint64(off)/uint64(i.BlockSize), uint8(blocks))
	buf := make([]byte, 0, 2*len(now))
	buf = append(append(buf, old...), now...)
	if _, err := d.do(ctx, &c, buf, nil); err != nil {
		var s *scsi.Sense
		if errors.As(err, &s) && s.Key == scsi.Miscompare {
			err = ErrMiscompare
		}
		return fmt.Errorf("compare and write %s lun %d: %w", d.s.target, d.lun, err)
	}
	return nil
}

// Identify returns the designators of the logical unit (VPD page 83h).
func (d *Device) Identify(ctx context.Context) ([]scsi.Designator, error) {
	buf := make([]byte, 4096)
	c := scsi.InquiryVPD(scsi.VPDDeviceID, uint16(len(buf)))
	n, err := d.do(ctx, &c, nil, buf)
	if err != nil {
		return nil, fmt.Errorf("identify %s lun %d: %w", d.s.target, d.lun, err)
	}
	ds, err := scsi.ParseDeviceID(buf[:n])
	if err != nil {
		return nil, fmt.Errorf("identify %s lun %d: %w", d.s.target, d.lun, err)
	}
	return ds, nil
}
