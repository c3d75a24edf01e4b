package volumes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Loader manages the volumes that an image or a backup fills, and puts a filled volume in the place of another volume.
type Loader struct {
	feature.Deps
	catalog *Catalog
	creator *Creator
}

// A load fills a new volume before hosts may use it. The leader calls BeginLoad, any storage node
// writes through snapdata.Client.Load, and the leader then calls FinishLoad or AbortLoad.

// BeginLoad is like CreateVolume for a volume that hosts cannot use until FinishLoad. The argument
// source names the image for users.
func (m *Loader) BeginLoad(ctx context.Context, who api.Principal, q api.VolumeCreate, kind storage.LoadKind,
	source string) (api.Volume, error) {
	return m.beginLoad(ctx, who, creation{VolumeCreate: q}, kind, source)
}

// RestoreSource describes the backup that fills a new volume.
type RestoreSource struct {
	// Text names the backup for users.
	Text string
	// Identity and Owner are the IdentityUUID and the tenant of the volume that was backed up.
	Identity, Owner string
}

// BeginRestore is BeginLoad for the restore of a backup.
func (m *Loader) BeginRestore(ctx context.Context, who api.Principal, q api.VolumeCreate, from RestoreSource) (api.Volume, error) {
	c := creation{VolumeCreate: q, noMinReplicas: true, sourceOwner: from.Owner, restoredFrom: from.Identity}
	return m.beginLoad(ctx, who, c, storage.LoadRestore, from.Text)
}

func (m *Loader) beginLoad(ctx context.Context, who api.Principal, c creation, kind storage.LoadKind,
	source string) (api.Volume, error) {
	if c.Store != "" || c.IfNotExists {
		return api.Volume{}, api.Errorf(api.CodeUsage, "",
			"%s volume %s: the volume must be new, so store and if_not_exists are not allowed", kind, c.Name)
	}
	now := m.Clock.Wall().UTC()
	c.loaded = true
	v, err := m.creator.create(ctx, who, &c, func(nv storage.NewVolume) fsm.Command {
		nv.Loading = &storage.Loading{Kind: kind, State: storage.LoadFilling, Source: source, Began: now, Active: now}
		if kind == storage.LoadImport {
			nv.Loading.By = who.String()
		}
		nv.RestoredFrom = c.restoredFrom
		return storage.VolumeCreate{Request: c.RequestID, Volume: nv}
	})
	if err != nil {
		return api.Volume{}, err
	}
	p := m.View(ctx)
	shown, err := showVolume(p, c.who, v.Config.UUID)
	shown.Warning = advice.JoinWarnings(m.creator.creationWarning(p, &shown), c.ownerWarning())
	return shown, err
}

// FinishLoad declares the volume with the given UUID complete, and waits until hosts can use it. It
// may be repeated. It fails if the load was interrupted.
func (m *Loader) FinishLoad(ctx context.Context, id string) error {
	return m.sealLoad(ctx, id, storage.LoadSeal)
}

func (m *Loader) sealLoad(ctx context.Context, id string, step storage.LoadStep) error {
	if _, err := m.Apply(ctx, storage.LoadChange{UUID: id, Step: step}); err != nil {
		return err
	}
	for {
		_, _, next := m.Cluster().Changed()
		v := m.Storage().Volumes[id]
		switch {
		case v == nil:
			return api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted before it was complete")
		case v.Loading == nil:
			m.Settle(ctx, v.Changed)
			return nil
		case v.Loading.State != storage.LoadSealed:
			return v.CheckFilling()
		}
		select {
		case <-next:
		case <-ctx.Done():
			return api.Errorf(api.CodeTimeout, advice.Run("volume show %s", v.Name),
				"volume %s becomes available when its primary %s confirms that all writes have completed", v.Name, v.Config.Primary)
		}
	}
}

// AbortLoad starts to erase the volume with the given UUID. It refuses a volume that hosts may have
// used. A volume that no longer exists is not an error.
func (m *Loader) AbortLoad(ctx context.Context, id string) error {
	v := m.Storage().Volumes[id]
	if v == nil {
		return nil
	}
	_, err := m.Erase(ctx, erasure.UnfinishedLoad(v))
	if errors.Is(err, fsm.ErrNotFound) {
		return nil
	}
	return err
}

// loadFeature returns the route, the worker requests and the status entries of loads.
func (m *Loader) loadFeature() feature.Feature {
	return feature.Feature{
		Routes:         func(mux *httpapi.Router) { httpapi.Change(mux, api.RouteAcceptVolume, m.volumeAccept) },
		WorkerRequests: feature.All(m.applyLoad, ipc.LoadProgress, ipc.LoadEnd),
		Problems:       loadProblems,
	}
}

func (m *Loader) applyLoad(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.VolumeRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	if v := m.Storage().Volumes[b.UUID]; v == nil || v.Config.Primary != from {
		return 0, api.Errorf(api.CodeConflict, "", "node %s is not the primary of volume %s", from, b.UUID)
	}
	c := storage.LoadChange{UUID: b.UUID, Step: storage.LoadEnd, Node: from}
	if q.Kind == ipc.LoadProgress {
		c = storage.LoadChange{UUID: b.UUID, Step: storage.LoadProgress, Now: m.Clock.Wall(), Position: b.Size}
	}
	res, err := m.Apply(ctx, c)
	return res.Index, err
}

// loadAbandonedAfter is how long the writer of a load may be silent before status reports it.
const loadAbandonedAfter = 3 * time.Minute

// LoadObstacle returns why a load is not making progress at the given time, or "".
func LoadObstacle(l *storage.Loading, now time.Time) string {
	switch {
	case l.State == storage.LoadInterrupted:
		return "a forced promotion, a forced quorum or a recovery of the cluster state interrupted the " + string(l.Kind)
	case l.State == storage.LoadFilling && now.Sub(l.Active) > loadAbandonedAfter:
		return fmt.Sprintf("the %s has written nothing since %s", l.Kind, l.Active.Format("2006-01-02 15:04 MST"))
	case l.State == storage.LoadFilled && l.Damaged:
		return "the restore skipped damaged objects, so some ranges may hold older data or zeroes"
	case l.State == storage.LoadFilled && now.Sub(l.Active) > loadAbandonedAfter:
		return "it was filled from " + l.Source + ", but its restore in place has not finished"
	}
	return ""
}

func loadProblems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	for _, v := range p.Storage.Volumes {
		if v.Loading == nil || v.State != storage.Ready {
			continue
		}
		problem := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemVolumeIncomplete, Kind: "volume", Name: v.Name,
			What: "volume " + v.Name + " is incomplete, so hosts cannot use it", Cause: LoadObstacle(v.Loading, p.Now),
			Action:  "delete the volume, and repeat the " + string(v.Loading.Kind),
			Command: advice.Run("volume delete %s", v.Name)}
		switch {
		case v.AwaitsIdentity() && v.Loading.Damaged && v.Name == v.Request:
			problem.Action = "to accept the lost ranges, repeat the recovery from the backup with --skip-damaged; or run " +
				advice.Run("volume accept %s", v.Name) + " to use the volume as a separate one; or delete it"
		case v.Loading.State == storage.LoadFilled && v.Loading.Damaged:
			problem.Action = "accept the volume and check its data, or run " + problem.Command
			problem.Command = advice.Run("volume accept %s", v.Name)
		case v.AwaitsIdentity():
			problem.Action = "repeat the recovery from the backup, which uses this volume; or run " +
				advice.Run("volume accept %s", v.Name) + " to use it as a separate volume; or delete it"
		case v.Loading.State == storage.LoadFilled:
			problem.Action = "wait for the restore's job; if that has ended, give the volume to its hosts"
			problem.Command = advice.Run("volume accept %s", v.Name)
		case v.Loading.State == storage.LoadInterrupted:
			problem.Action = fmt.Sprintf("if the %s had reported success, run %s; otherwise %s",
				v.Loading.Kind, advice.Run("volume accept %s", v.Name), problem.Action)
		}
		// Only a filled volume gets the identity of its original, and its hosts may have written to it since.
		if v.Identity.UUID != "" {
			problem.Severity, problem.Command = api.HealthFaulted, advice.Run("volume accept %s", v.Name)
		}
		if problem.Cause != "" {
			out = append(out, problem)
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// volumeAccept gives an incomplete volume to the hosts as it is.
func (m *Loader) volumeAccept(ctx context.Context, who api.Principal, req api.ByName) (api.Done, error) {
	v, err := m.catalog.findVolume(who, req.Name)
	switch {
	case err != nil:
		return api.Done{}, err
	case v.Loading == nil:
		return api.Done{}, v.CheckFilling()
	case v.Loading.State == storage.LoadFilling && LoadObstacle(v.Loading, m.Clock.Wall()) == "":
		return api.Done{}, api.Errorf(api.CodeConflict, "clusteradm task list",
			"accept volume %s: its %s is still running", v.Name, v.Loading.Kind)
	}
	if err := m.sealLoad(ctx, v.Config.UUID, storage.LoadAccept); err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: "hosts can now use volume " + v.Name}, nil
}
