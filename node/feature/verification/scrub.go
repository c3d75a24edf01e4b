package verification

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

var errForceAlone = api.Errorf(api.CodeUsage, "clusteradm volume verify --help", "--force applies only to volume verify --from")

// volumeScrub makes the primary verify the whole volume against its checksums. If several replicas
// are in sync, it compares them instead. The comparison verifies the checksums of each replica as
// it reads, and repairs damaged blocks from another replica.
func (m *Verifier) volumeScrub(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeScrub) (api.Done, error) {
	switch {
	case q.Accept != "":
		return m.acceptUnverified(ctx, who, v, q)
	case q.Force:
		return api.Done{}, errForceAlone
	case q.From != "":
		return api.Done{}, api.Errorf(api.CodeUsage, advice.Run("volume verify %s --from %s", v.Name, q.From),
			"a scrub does not accept --from, because the checksums identify the damaged replica")
	case !v.Integrity && len(v.Config.ISR) > 1:
		return api.Done{}, api.Errorf(api.CodeConflict, advice.Run("volume verify %s", v.Name),
			"cannot scrub volume %s: it was created without checksums (--integrity), "+
				"so its replicas can only be compared with each other", v.Name)
	case !v.Integrity:
		return api.Done{}, api.Errorf(api.CodeConflict, advice.Run("volume show %s", v.Name),
			"cannot scrub volume %s: it has no checksums, "+
				"which can be enabled only when a volume is created (--integrity)", v.Name)
	case q.Stop && m.reportedScrub(v, ipc.Scrub{UUID: v.Config.UUID}).State == "running":
		// The scrub may have begun before a second replica was in sync.
	case len(v.Config.ISR) > 1:
		return m.volumeVerify(ctx, who, v, q)
	}
	return m.controlScrub(ctx, v, ipc.Scrub{Rate: q.Rate, Stop: q.Stop}, "scrub", advice.Run("volume show %s", v.Name))
}

// volumeVerify starts or stops a comparison of a volume's in-sync replicas. If q.From is set, the
// replica on that node is authoritative.
func (m *Verifier) volumeVerify(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeScrub) (api.Done, error) {
	if q.Accept != "" {
		return m.acceptUnverified(ctx, who, v, q)
	}
	if q.Force && q.From == "" {
		return api.Done{}, errForceAlone
	}
	if q.From != "" {
		if err := who.Require(api.RoleAdmin, "overwrite replicas with the one on "+q.From); err != nil {
			return api.Done{}, err
		}
		v = m.catalog.AwaitReports(ctx, v)
	}
	show := advice.Run("volume status %s", v.Name)
	stopping := q.Stop && m.reportedScrub(v, ipc.Scrub{UUID: v.Config.UUID, Copies: true}).State == "running"
	switch {
	case len(v.Config.ISR) < 2 && !stopping:
		return api.Done{}, api.Errorf(api.CodeConflict, show,
			"cannot compare the replicas of volume %s: only one replica is in sync", v.Name)
	case q.From != "" && q.Stop:
		return api.Done{}, api.Errorf(api.CodeUsage, "", "--stop and --from cannot be combined")
	case q.From != "" && !v.Config.InSync(q.From):
		return api.Done{}, api.Errorf(api.CodeConflict, show,
			"node %s has no in-sync replica of volume %s; in-sync replicas: %s", q.From, v.Name,
			strings.Join(v.Config.ISR, ", "))
	}
	s := ipc.Scrub{Rate: q.Rate, Stop: q.Stop, Copies: q.From == "", From: q.From}
	var losers []string
	if q.From != "" && q.Rate >= 0 {
		var err error
		if v, losers, err = m.setLosersAside(ctx, v, q.From, q.Force); err != nil {
			return api.Done{}, err
		}
	}
	var before map[string]uint64
	if q.From != "" {
		var err error
		if before, err = m.snapshotCheckCounts(ctx, v, losers); err != nil {
			return api.Done{}, err
		}
	}
	// After the losers have left, the comparison only ends the recorded difference.
	done, err := m.controlScrub(ctx, v, s, "replica comparison", show)
	if err == nil && q.From != "" {
		err = m.awaitSnapshotChecks(ctx, v, before, losers)
	}
	switch {
	case err != nil:
	case len(losers) > 0:
		done.Message += fmt.Sprintf("; the replica on %s was set aside and is being rebuilt from %s; "+
			"to list it, run clusteradm volume recover",
			strings.Join(losers, " and on "), q.From)
	case q.From != "":
		done.Message += "; if it reports a difference, repeat this command to set the other replicas aside"
	}
	return done, err
}

// controlScrub requests that the primary's worker start or stop a scrub or comparison, and returns
// once the worker has done so. In messages, what is the name of the operation, and show is the
// command that displays its progress.
func (m *Verifier) controlScrub(ctx context.Context, v *storage.Volume, s ipc.Scrub, what, show string) (api.Done, error) {
	if err := m.runScrub(ctx, v, s, what, show, false); err != nil {
		return api.Done{}, err
	}
	text := fmt.Sprintf("the %s of volume %s has started; to follow the progress, run %s", what, v.Name, show)
	if s.Stop {
		text = fmt.Sprintf("the %s of volume %s was stopped", what, v.Name)
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}

// runScrub implements controlScrub. A requested comparison replaces an automatic one.
func (m *Verifier) runScrub(ctx context.Context, v *storage.Volume, s ipc.Scrub, what, show string, automatic bool) error {
	s.UUID = v.Config.UUID
	if m.isQueued(s.UUID) {
		unlock, err := m.verifying.Lock(ctx)
		if err != nil {
			return err
		}
		defer unlock()
	}
	was := m.reportedScrub(v, s)
	switch {
	case s.Rate < 0:
		return api.Errorf(api.CodeUsage, "",
			"invalid rate %d: must be a number of bytes per second, or 0 for no limit", s.Rate)
	case s.Stop && was.State != "running":
		return api.Errorf(api.CodeConflict, show, "no %s of volume %s is running", what, v.Name)
	case s.Stop || was.State != "running":
	case automatic || !m.isAutomatic(s.UUID, was):
		return api.Errorf(api.CodeConflict, show, "a %s of volume %s is already running", what, v.Name)
	default:
		if _, err := m.stopPass(ctx, v, ipc.Scrub{UUID: s.UUID, Copies: true, Stop: true}, show); err != nil {
			return err
		}
	}
	change := m.startPass
	if s.Stop {
		change = m.stopPass
	}
	now, err := change(ctx, v, s, show)
	if err == nil && s.Compares() {
		m.noteComparison(ctx, v, now.Began, s.Stop, automatic)
	}
	return err
}

// reportedScrub returns the last pass over a volume of the kind that s requests.
func (m *Verifier) reportedScrub(v *storage.Volume, s ipc.Scrub) *api.Scrub {
	return cmp.Or(status.Compared(m.passOf(v, s.Compares()).Verify), &api.Scrub{})
}

// startPass starts a pass on the primary, records it and returns it.
func (m *Verifier) startPass(ctx context.Context, v *storage.Volume, s ipc.Scrub, show string) (replica.Verify, error) {
	was := m.reportedPass(v, s.Compares())
	now, err := m.sendScrubAndWait(ctx, v, s, show, func(now replica.Verify) bool { return now.State != "" && !now.Began.Equal(was.Began) })
	if err != nil {
		return now, err
	}
	return now, m.recordPass(ctx, v, s.Compares(), func(status.Pass) status.Pass { return status.Pass{Verify: now} })
}

// stopPass stops a running pass, records that and returns the pass. No primary takes part if the pass is interrupted.
func (m *Verifier) stopPass(ctx context.Context, v *storage.Volume, s ipc.Scrub, show string) (replica.Verify, error) {
	pass := m.passOf(v, s.Compares())
	if !pass.Interrupted {
		now, err := m.sendScrubAndWait(ctx, v, s, show, func(now replica.Verify) bool { return now.State != "running" || now.Interrupted })
		if err != nil {
			return now, err
		}
		pass = pass.With(now)
	}
	if pass.State == "running" {
		pass.State, pass.Ended = "stopped", m.Clock.Wall()
	}
	return pass.Verify, m.recordPass(ctx, v, s.Compares(), func(status.Pass) status.Pass { return pass })
}

// sendScrubAndWait sends a request to the primary, and returns the first reported pass that confirms it.
func (m *Verifier) sendScrubAndWait(ctx context.Context, v *storage.Volume, s ipc.Scrub, show string,
	confirms func(replica.Verify) bool) (now replica.Verify, err error) {
	if err := m.sendScrub(ctx, v.Config.Primary, s); err != nil {
		return now, err
	}
	for {
		if now = m.reportedPass(v, s.Compares()); confirms(now) {
			return now, nil
		}
		if m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return now, api.Errorf(api.CodeTimeout, show, "node %s received the request, but did not confirm it in time",
				v.Config.Primary)
		}
	}
}

// sendScrub sends a scrub request to the storage worker of a node.
func (m *Verifier) sendScrub(ctx context.Context, node string, s ipc.Scrub) error {
	if node == m.Self().Node {
		return m.scrub(s)
	}
	p, err := m.Peer(node)
	if err == nil {
		_, err = api.Call(ctx, m.Client(p), routeScrub, s)
	}
	return err
}

// pathScrub is the internal route on which a node passes a request to its storage worker.
const pathScrub = "/v1/cluster/scrub"

var routeScrub = httpapi.NodeRoute[ipc.Scrub, api.Done]("POST", pathScrub, api.ForMembers)

func (m *Verifier) scrubHandler(_ context.Context, _ api.Principal, q ipc.Scrub) (api.Done, error) {
	return api.Done{APIVersion: api.Version}, m.scrub(q)
}

func (m *Verifier) scrub(q ipc.Scrub) error {
	c := m.Workers.Conn(ipc.Storage)
	if c == nil {
		return api.Errorf(api.CodeUnreachable, "clusteradm status", "the storage worker of %s is down", m.Self().Node)
	}
	return c.Scrub(q)
}
