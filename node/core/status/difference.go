package status

import (
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Difference records what comparisons have found about the replicas of a volume. A primary keeps
// its result only in memory, so the result would not outlast a handover, a restart or the start of
// the next comparison. Difference is part of the stored format.
type Difference struct {
	// Bytes is the size of the ranges in which the replicas differ, or 0 if they are equal again.
	Bytes int64 `json:"bytes,omitempty"`
	// Time is the time of the last result that counted. A former primary can return with an older
	// result.
	Time time.Time `json:"time,omitzero"`
}

// DifferenceOf returns the recorded difference of a volume, updated with the report of its primary.
// Only a complete comparison or the removal of all other replicas ends a difference.
func DifferenceOf(p *VerificationInput, v *storage.Volume) Difference {
	d := p.Differences[v.Config.UUID]
	if r := p.reportOf(v.Config.Primary, v.Config.UUID); r != nil && r.Replica != nil {
		found := r.Replica.Verify
		at, running := found.Ended, found.State == "running"
		if running {
			at = found.Began
		}
		complete := found.State == "done" || !running && found.Size > 0 && found.Done >= found.Size
		switch {
		case !d.Time.IsZero() && !at.After(d.Time):
		case complete && found.Open+d.Bytes > 0:
			d = Difference{Bytes: found.Open, Time: at}
		case found.Open > 0:
			d = Difference{Bytes: max(d.Bytes, found.Open), Time: at}
		}
	}
	if len(v.Config.Members()) < 2 {
		d.Bytes = 0
	}
	return d
}
