package storage

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithLimits is the first cluster format in which volumes have I/O limits.
const FormatWithLimits = 2

// Limits throttles the I/O of a volume. A limit of 0 means unlimited.
type Limits struct {
	IOPS  int64 `json:"iops,omitempty"`  // commands per second
	Bytes int64 `json:"bytes,omitempty"` // bytes per second
	// Burst is how much unused allowance, measured in time, an idle volume may save up and then use
	// at once.
	Burst time.Duration `json:"burst_ns,omitempty"`
}

// The lowest allowed limits and the longest allowed burst. Below these limits, a host with a full
// command queue times out on some commands and resets the disk.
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
		return fmt.Errorf("invalid limit of %d IOPS: must be at least %d, or hosts time out and reset the disk",
			l.IOPS, LeastIOPS)
	case l.Bytes != 0 && l.Bytes < LeastBytes:
		return fmt.Errorf("invalid limit of %d bytes/s: must be at least %d MiB/s, or hosts time out and reset the disk",
			l.Bytes,
			LeastBytes>>20)
	case l.Burst < 0 || l.Burst > MostBurst:
		return fmt.Errorf("invalid burst %v: must be between 0 and %v", l.Burst, MostBurst)
	case l.Burst != 0 && l.IOPS == 0 && l.Bytes == 0:
		return fmt.Errorf("a burst of %v requires an IOPS or bandwidth limit", l.Burst)
	}
	return nil
}

func (m *Machine) volumeLimit(index uint64, c *VolumeLimit) (any, error) {
	v, err := m.volume("set I/O limits of volume", c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Limits != c.Limits {
		v.Limits = c.Limits
		m.revise(index, v)
	}
	return v.Clone(), nil
}

// checkLimitCeiling returns an error if l allows more I/O than the volume's LimitCeiling.
func (v *Volume) checkLimitCeiling(l Limits) error {
	exceeds := func(limit, ceiling int64) bool { return ceiling != 0 && (limit == 0 || limit > ceiling) }
	var most string
	switch c := v.LimitCeiling; {
	case exceeds(l.IOPS, c.IOPS):
		most = fmt.Sprintf("%d IOPS", c.IOPS)
	case exceeds(l.Bytes, c.Bytes):
		most = fmt.Sprintf("%d bytes/s", c.Bytes)
	case c != Limits{} && l.Burst > c.Burst:
		most = fmt.Sprintf("a burst of %v", c.Burst)
	default:
		return nil
	}
	return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonQuota, Op: "set I/O limits of volume", Object: v.Name,
		Why:  "an operator has limited the volume to " + most,
		Next: "stay within that limit, or ask an operator to run " + advice.Run("volume limit %s --none", v.Name)}
}
