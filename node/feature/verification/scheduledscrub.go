package verification

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// LastScrub returns the running or most recent scrub of a volume, or its replica comparison if compare is set. It
// also reports whether the primary serves the volume.
func (m *Verifier) LastScrub(v *storage.Volume, compare bool) (last api.Scrub, served bool) {
	seen := m.Table.Leases()[v.Config.Primary]
	r := seen.Report(v.Config.UUID)
	return *m.reportedScrub(v, ipc.Scrub{UUID: v.Config.UUID, Copies: compare}), r != nil && seen.Left > 0 && r.State == "serving"
}

// RequestScrub starts or stops a scrub of a volume, or a replica comparison if compare is set. It
// returns when the primary has confirmed the request.
func (m *Verifier) RequestScrub(ctx context.Context, v *storage.Volume, compare bool, q api.VolumeScrub) error {
	_, err := m.controlScrub(ctx, v, ipc.Scrub{Rate: q.Rate, Stop: q.Stop, Copies: compare}, "scrub",
		advice.Run("volume status %s", v.Name))
	return err
}
