package initiator

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// PathOptions configures OpenPath.
type PathOptions struct {
	// OnAttention, if not nil, is called for each unit attention before the command that received
	// it is retried. It must not block or call the device.
	OnAttention func(scsi.ASC)
}

// OpenPath is like OpenLUN, for a caller that has other paths to the logical unit. It does not wait
// for the unit to become ready, because a standby port never does. The device returns BUSY, TASK
// SET FULL and transitions as errors immediately, so that the caller can try another path.
func (s *Session) OpenPath(ctx context.Context, lun scsi.LUN, o PathOptions) (*Device, error) {
	d := &Device{s: s, lun: lun, path: &o}
	if err := d.probe(ctx); err != nil {
		return nil, fmt.Errorf("open %s lun %d: %w", s.target, lun, err)
	}
	return d, nil
}

// Ready sends TEST UNIT READY and returns an error if the port does not currently serve I/O. It
// returns nil for RESERVATION CONFLICT, because the path is healthy.
func (d *Device) Ready(ctx context.Context) error {
	c := scsi.TestUnitReady()
	_, err := d.do(ctx, &c, nil, nil)
	if errors.Is(err, ErrReservation) {
		return nil
	}
	return err
}

// PortGroups returns the states of all target port groups (SPC-4 6.37).
func (d *Device) PortGroups(ctx context.Context) ([]scsi.PortGroup, error) {
	buf := make([]byte, 4096)
	c := scsi.ReportTPG(false, uint32(len(buf)))
	n, err := d.do(ctx, &c, nil, buf)
	if err != nil {
		return nil, fmt.Errorf("port groups of %s lun %d: %w", d.s.target, d.lun, err)
	}
	gs, _, err := scsi.ParsePortGroups(buf[:n], false)
	if err != nil {
		return nil, fmt.Errorf("port groups of %s lun %d: %w", d.s.target, d.lun, err)
	}
	return gs, nil
}

// Inquiry returns the standard INQUIRY data.
func (d *Device) Inquiry(ctx context.Context) (*scsi.Inquiry, error) {
	buf := make([]byte, 96)
	c := scsi.InquiryCDB(uint16(len(buf)))
	n, err := d.do(ctx, &c, nil, buf)
	if err != nil {
		return nil, fmt.Errorf("inquiry %s lun %d: %w", d.s.target, d.lun, err)
	}
	return scsi.ParseInquiry(buf[:n])
}

// Cut drops the session without a logout. It closes the connections, and every call on the session
// fails with ErrDropped. Commands in flight may or may not have executed, and may still execute
// later. Cut returns when all goroutines of the session have exited.
func (s *Session) Cut() {
	s.fail(fmt.Errorf("%w: the session was closed without a logout", ErrDropped))
	<-s.over
}
