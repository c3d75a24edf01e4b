package storage

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithLimits is the cluster format since which volumes have limits.
const FormatWithLimits = 2

// Limits are how much hosts may do with a volume; 0 is as much as it can.
type Limits struct {
	IOPS  int64 `json:"iops,omitempty"`  // commands a second
	Bytes int64 `json:"bytes,omitempty"` // a second
	// Burst is how much of it a volume that was idle may make up for at once.
	Burst time.Duration `json:"burst_ns,omitempty"`
}

// The least that a limit may be, and the longest burst. Below the first a host that has all of its
// commands under way takes some of them for lost, and resets the disk.
const (
	LeastIOPS  = 100
	LeastBytes = 4 << 20
	MostBurst  = time.Hour
)

// VolumeLimit sets the limits of a volume. Value: Volume.
type VolumeLimit struct {
	UUID   string `json:"uuid"`
	Limits Limits `json:"limits"`
}

// FSMKind implements fsm.Command.
func (VolumeLimit) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeLimit, 1 }

// Validate implements fsm.Validator.
func (c *VolumeLimit) Validate() error {
	l := &c.Limits
	switch {
	case l.IOPS != 0 && l.IOPS < LeastIOPS:
		return fmt.Errorf("%d commands a second: below %d, hosts time out and reset the disk", l.IOPS, LeastIOPS)
	case l.Bytes != 0 && l.Bytes < LeastBytes:
		return fmt.Errorf("%d bytes a second: below %d MiB, hosts time out and reset the disk", l.Bytes,
			LeastBytes>>20)
	case l.Burst < 0 || l.Burst > MostBurst:
		return fmt.Errorf("a burst of %v: 0 to %v are possible", l.Burst, MostBurst)
	case l.Burst != 0 && l.IOPS == 0 && l.Bytes == 0:
		return fmt.Errorf("a burst of %v: there is no limit that it could pass", l.Burst)
	}
	return nil
}

func (m *Machine) volumeLimit(index uint64, c *VolumeLimit) (any, error) {
	v, err := m.volume("limit volume", c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Limits != c.Limits {
		v.Limits, v.Changed = c.Limits, index
	}
	return v.Clone(), nil
}
