package status

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Pass is the recorded state of the latest scrub or replica comparison of a volume. It outlives the primary that
// ran it. For a scrub, Differ counts the damaged blocks. Pass is part of the stored format.
type Pass struct {
	replica.Verify
	// Resumed is set once the pass has continued after an interruption, and Partial if it did so without a replica.
	Resumed bool `json:"resumed,omitempty"`
	Partial bool `json:"partial,omitempty"`
}

// PassID returns the ID under which the comparison or the scrub of a volume is recorded.
func PassID(uuid string, compare bool) string {
	if compare {
		return uuid + ".compare"
	}
	return uuid + ".scrub"
}

// ReportedPass returns the comparison or the scrub in a replica's report, which may be nil. An interrupted pass
// counts as running.
func ReportedPass(r *ipc.VolumeReport, compare bool) (pass replica.Verify) {
	switch {
	case r == nil:
	case compare && r.Replica != nil:
		pass = r.Replica.Verify
	case !compare && r.Checks != nil:
		pass = scrubAsPass(r.Checks.Scrub)
	}
	if pass.Interrupted {
		pass.State, pass.Ended = "running", time.Time{}
	}
	return pass
}

func scrubAsPass(s integrity.Scrub) replica.Verify {
	return replica.Verify{State: s.State, Began: s.Began, Ended: s.Ended, Done: s.Done, Size: s.Size, Differ: int64(s.Bad),
		Rate: s.Rate, Error: s.Error}
}

// With returns the current state of the pass, given what the volume's primary reports. A running pass is marked as
// interrupted if that primary is not working on it.
func (p Pass) With(reported replica.Verify) Pass {
	same, working := reported.Began.Equal(p.Began), reported.State == "running" && !reported.Interrupted
	switch {
	case !same && (working || p.State != "running" && reported.Began.After(p.Began)): // the clocks of two primaries may differ
		return Pass{Verify: reported}
	case p.State != "running":
	case same && (!reported.Interrupted || reported.Done >= p.Done):
		p.Verify = reported
	default:
		p.Interrupted = true
	}
	return p
}

// PassInterrupted is api.Scrub.Error of a running pass that waits.
const PassInterrupted = "it was interrupted, and continues when the volume and its replicas are available"

// Compared converts the state of a pass to its API form. It returns nil if there has been none.
func Compared(v replica.Verify) *api.Scrub {
	if v.State == "" {
		return nil
	}
	if v.Interrupted {
		v.Error = PassInterrupted
	}
	return &api.Scrub{State: v.State, Began: v.Began, Ended: v.Ended, Done: v.Done, Size: v.Size,
		Damaged: uint64(v.Differ), Differ: uint64(v.Open), Rate: v.Rate, Error: v.Error}
}

// fillPasses sets the latest comparison and scrub of a volume from their records and its primary's report.
func fillPasses(a *api.Volume, recorded map[string]Pass, r *ipc.VolumeReport) {
	latest := func(compare bool) *api.Scrub {
		return Compared(recorded[PassID(a.UUID, compare)].With(ReportedPass(r, compare)).Verify)
	}
	a.Compared = latest(true)
	if a.Checksums != nil {
		a.Checksums.Scrub = latest(false)
	}
}
