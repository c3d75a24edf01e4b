package snapshots

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

const (
	// creationLimit is how long the workers may take to report the result of a snapshot.
	creationLimit = time.Minute
	// servingLimit is how long a request waits for a volume that is not served, as in a failover.
	servingLimit = 10 * time.Second
	// cancelLimit is the time for canceling a snapshot whose caller has given up.
	cancelLimit  = 5 * time.Second
	pollInterval = 50 * time.Millisecond
)

// Take takes a snapshot, and returns its ID when it is ready on all volumes. It works only on the
// leader. Take sets c.Now, and generates c.Request if that is empty. It waits for any other snapshot
// of the volumes that is being taken. If ctx ends first, Take cancels the snapshot, so that it is not
// taken later than the caller expects. A failed snapshot returns api.CodeConflict and frees its name.
// Managed filesystems on the volumes are frozen for the snapshot.
func Take(ctx context.Context, deps *feature.Deps, c storage.SnapshotCreate) (uint64, error) {
	id, _, err := manager{deps}.takeFrozen(ctx, "", c)
	return id, err
}

// TakeHeld is like Take for a caller that has frozen the filesystems itself.
func TakeHeld(ctx context.Context, deps *feature.Deps, c storage.SnapshotCreate) (uint64, error) {
	m := manager{deps}
	if err := m.prepare(ctx, &c); err != nil {
		return 0, err
	}
	return m.take(ctx, "", c)
}

// prepare completes and validates c, and waits until its volumes are served.
func (m manager) prepare(ctx context.Context, c *storage.SnapshotCreate) error {
	c.Request, c.Purpose = cmp.Or(c.Request, uuid.NewString()), cmp.Or(c.Purpose, storage.ForUser)
	if err := cmp.Or(c.Validate(), checkName(c.Name), storage.CheckLabels(c.Labels)); err != nil {
		return usageError(err, "create")
	}
	return m.awaitServed(ctx, "take a snapshot of", c.Volumes...)
}

// take records a snapshot, and waits until it is ready. tenant is the tenant that requests the snapshot, or
// empty. The allowance limits only that tenant, so that it cannot stop an administrator's backups.
func (m manager) take(ctx context.Context, tenant string, c storage.SnapshotCreate) (uint64, error) {
	id, err := httpapi.Value[uint64](m.applyWhenIdle(ctx, c.Volumes, func() (fsm.Command, error) {
		// A repeated request creates nothing.
		if v := m.Storage().Volumes[c.Volumes[0]]; v != nil && v.SnapshotNamed(c.Name) == nil {
			if err := allowance.AdmitSnapshot(ctx, m.Deps, tenant, "create a snapshot of volume "+v.Name); err != nil {
				return nil, err
			}
		}
		c.Now = m.Clock.Wall()
		return c, nil
	}))
	if err != nil {
		return 0, err
	}
	return id, m.awaitReady(ctx, c.Volumes[0], id)
}

// RemoveTemporary removes a snapshot that the caller has taken for an operation that has ended. volume
// is a UUID. It works only on the leader. A snapshot or volume that no longer exists is not an error.
func RemoveTemporary(ctx context.Context, deps *feature.Deps, volume string, id uint64, reason string) error {
	return manager{deps}.removeSnapshot(ctx, erasure.Temporary, volume, id, reason)
}

// Expire is like RemoveTemporary for a snapshot that a policy no longer keeps. If the erasure gate
// withholds the removal, the snapshot stays and Expire returns nil, so the caller must select it again
// later and list it in feature.Feature.Erasures.
func Expire(ctx context.Context, deps *feature.Deps, volume string, id uint64, reason string) error {
	err := manager{deps}.removeSnapshot(ctx, erasure.Automatic, volume, id, reason)
	if erasure.IsWithheld(err) {
		return nil
	}
	return err
}

func (m manager) removeSnapshot(ctx context.Context, basis erasure.Basis, volume string, id uint64, reason string) error {
	_, err := m.whenIdle(ctx, []string{volume}, func() (fsm.Result, error) {
		v, s := m.lookup(volume, id)
		if s == nil || s.Removed {
			return fsm.Result{}, nil
		}
		return m.Erase(ctx, erasure.Snapshot(basis, v, s, reason))
	})
	return err
}

// lookup returns the current records of a volume and its snapshot. Either may be nil.
func (m manager) lookup(volume string, id uint64) (*storage.Volume, *storage.Snapshot) {
	v := m.Storage().Volumes[volume]
	if v == nil {
		return nil, nil
	}
	return v, v.Snapshot(id)
}

var idPattern = regexp.MustCompile(`^[0-9]{19,20}$`)

// checkName refuses a name that could be mistaken for an ID.
func checkName(name string) error {
	if idPattern.MatchString(name) {
		return errors.New("invalid snapshot name " + name + ": a number of this length is reserved for IDs")
	}
	return nil
}

// usageError converts a validation error for the given verb of "clusteradm snapshot".
func usageError(err error, verb string) error {
	e := httpapi.Error(err)
	return api.Errorf(api.CodeUsage, cmp.Or(e.Next, advice.Run("snapshot %s --help", verb)), "%s", e.Message)
}

// awaitServed waits briefly until the volumes are served.
func (m manager) awaitServed(ctx context.Context, operation string, volumes ...string) error {
	for end := m.Clock.Now().Add(servingLimit); ; {
		p := m.View(ctx)
		var err error
		for _, id := range volumes {
			err = cmp.Or(err, checkServed(&p.NodeInput, operation, id))
		}
		if err == nil || api.AsError(err).Code != api.CodeConflict || m.Clock.Now() >= end ||
			m.Clock.Sleep(ctx, pollInterval) != nil {
			return err
		}
	}
}

func checkServed(p *status.NodeInput, operation, id string) error {
	v := p.Storage.Volumes[id]
	if v == nil {
		return status.VolumeNotFound(id)
	}
	if !Served(p, v) {
		return api.Errorf(api.CodeConflict, advice.Run("volume status %s", v.Name), "cannot %s volume %s: no node is serving it",
			operation, v.Name)
	}
	return nil
}

// Served reports whether the primary of v is able to take a snapshot.
func Served(p *status.NodeInput, v *storage.Volume) bool {
	r := p.Leases[v.Config.Primary].Report(v.Config.UUID)
	return p.RunsStorage(v.Config.Primary) && r != nil && r.State == "serving"
}

// applyWhenIdle applies a command, and repeats it while it conflicts with a snapshot that is being
// taken of one of the volumes. It calls command before each attempt, and stops if that fails.
func (m manager) applyWhenIdle(ctx context.Context, volumes []string, command func() (fsm.Command, error)) (fsm.Result, error) {
	var refusal error
	res, err := m.whenIdle(ctx, volumes, func() (fsm.Result, error) {
		var c fsm.Command
		if c, refusal = command(); refusal != nil {
			return fsm.Result{}, nil
		}
		return m.Apply(ctx, c)
	})
	return res, cmp.Or(refusal, err)
}

// whenIdle calls attempt, and repeats that while it conflicts with a snapshot that is being taken of one
// of the volumes.
func (m manager) whenIdle(ctx context.Context, volumes []string, attempt func() (fsm.Result, error)) (fsm.Result, error) {
	for {
		res, err := attempt()
		if e, ok := errors.AsType[*fsm.Error](err); !ok || e.Kind != fsm.KindConflict {
			return res, err
		}
		for first := true; first || m.anyCreating(volumes); first = false {
			if m.Clock.Sleep(ctx, pollInterval) != nil {
				return res, err
			}
		}
	}
}

func (m manager) anyCreating(volumes []string) bool {
	all := m.Storage().Volumes
	for _, id := range volumes {
		if v := all[id]; v != nil && v.CreatingSnapshot() != nil {
			return true
		}
	}
	return false
}

// awaitReady waits for the result of a snapshot that is being taken.
func (m manager) awaitReady(ctx context.Context, volume string, id uint64) error {
	ctx, cancel := context.WithTimeout(ctx, creationLimit)
	defer cancel()
	for {
		_, _, changed := m.Cluster().Changed()
		v, s := m.lookup(volume, id)
		switch {
		case s == nil || s.Removed:
			return api.Errorf(api.CodeConflict, "clusteradm snapshot list", "the snapshot or its volume was removed meanwhile")
		case s.State == storage.SnapshotReady:
			return nil
		case s.State == storage.SnapshotLost:
			return lostError(v, s)
		case s.State == storage.SnapshotFailed:
			return api.Errorf(api.CodeConflict, "repeat the command, or run "+advice.Run("volume status %s", v.Name),
				"snapshot %s was not taken: %s", fullName(v, s), s.Why)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			if err := m.cancelCreation(ctx, v, id); err != nil {
				return api.Errorf(api.CodeTimeout, advice.Run("snapshot list %s", v.Name),
					"it is unknown whether snapshot %s was taken: %v", fullName(v, s), err)
			}
		}
	}
}

// cancelCreation makes a snapshot fail unless its result has arrived. It works after ctx has ended.
func (m manager) cancelCreation(ctx context.Context, v *storage.Volume, id uint64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelLimit)
	defer cancel()
	_, err := m.endCreation(ctx, cancellation(v, id))
	return err
}

func cancellation(v *storage.Volume, id uint64) storage.SnapshotTaken {
	return storage.SnapshotTaken{UUID: v.Config.UUID, ID: id,
		Error: "the primary " + v.Config.Primary + " did not complete it in time"}
}

// Unsuitable returns why no snapshot of a volume can be taken for a backup now, or "".
func Unsuitable(v *storage.Volume) string {
	switch {
	case v.State != storage.Ready:
		return "the volume is " + string(v.State)
	case v.Reaches():
		return "a shared logical volume cannot have snapshots"
	case v.IsView():
		return "the volume is a read-only view; use the snapshot that it shows"
	case v.Origin != nil:
		return "the volume still reads from the snapshot that it was created from"
	case v.Withheld():
		return "the volume's contents are being replaced"
	}
	return ""
}
