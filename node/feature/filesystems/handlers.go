package filesystems

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/lockspaces"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// A new filesystem gets one spare journal for each bytesPerSpareJournal of its size, up to
// maxSpareJournals. Only a journal that exists at the mount lets a host join without a remount of
// the other hosts (SAFETY §5.19).
const (
	maxSpareJournals     = 4
	bytesPerSpareJournal = 64 << 20
)

func (f *filesystems) routes(mux *httpapi.Router) {
	feature.ReadList(f.View, mux, api.RouteListManagedFilesystems, "ManagedFilesystemList", f.list)
	httpapi.Read(mux, api.RouteGetFilesystem, f.get)
	httpapi.Change(mux, api.RouteCreateFilesystem, exclusively(f, f.create))
	httpapi.Change(mux, api.RouteAdoptFilesystem, exclusively(f, f.adopt))
	httpapi.Change(mux, api.RouteGrowFilesystem, exclusively(f, f.grow))
	httpapi.Change(mux, api.RouteChangeFilesystemHost, exclusively(f, f.changeHost))
	httpapi.Change(mux, api.RouteRetireFilesystem, exclusively(f, f.retire))
	httpapi.Change(mux, api.RouteRemoveFilesystem, exclusively(f, f.remove))
	httpapi.Direct(mux, routeCheck, f.checkHandler)
	httpapi.Direct(mux, routeExtend, f.extendHandler)
	httpapi.Direct(mux, routeFreeze, f.freezeHandler)
	httpapi.Direct(mux, routeShutdown, f.shutdownHandler)
}

// exclusively returns a handler that calls h with the current records, for one request at a time.
func exclusively[Q, R any](f *filesystems, h func(context.Context, api.Principal, Q, records) (R, error)) httpapi.Func[Q, R] {
	return func(ctx context.Context, who api.Principal, q Q) (none R, _ error) {
		unlock, err := f.lock(ctx)
		if err != nil {
			return none, err
		}
		defer unlock()
		if err := f.Current(ctx); err != nil {
			return none, err
		}
		all, err := stored.Get(f)
		if err != nil {
			return none, err
		}
		return h(ctx, who, q, all)
	}
}

func (f *filesystems) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case f.changing <- struct{}{}:
		return func() { <-f.changing }, nil
	case <-ctx.Done():
		return nil, api.Errorf(api.CodeTimeout, "repeat the command", "another change of a filesystem is still running")
	}
}

func (all records) find(name string) (*record, error) {
	if r := all[name]; r != nil {
		return r, nil
	}
	return nil, api.Errorf(api.CodeNotFound, "clusteradm fs list", "filesystem %.40q not found", name)
}

func (f *filesystems) list(p status.View) (out []api.ManagedFilesystem) {
	all, _ := stored.Get(f) // the leader task logs a setting that cannot be decoded
	if len(all) == 0 {
		return nil
	}
	c, mounted := f.observe(p.Leases), lockspaces.Filesystems(p)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, withBlockage(all[name].describe(name, c), mounted))
	}
	return out
}

func (f *filesystems) get(ctx context.Context, _ api.Principal, req api.ByName) (api.ManagedFilesystem, error) {
	x, err := f.show(req.Name)
	if err != nil {
		return x, err
	}
	return withBlockage(x, lockspaces.Filesystems(f.View(ctx))), nil
}

func (f *filesystems) show(name string, warnings ...string) (out api.ManagedFilesystem, err error) {
	all, err := stored.Get(f)
	if err != nil {
		return out, err
	}
	r, err := all.find(name)
	if err != nil {
		return out, err
	}
	out = r.describe(name, f.observe(f.Table.Leases()))
	out.Warning = advice.JoinWarnings(warnings...)
	return out, nil
}

// request commits an operator's change of one record, and returns the filesystem.
func (f *filesystems) request(ctx context.Context, name string, change func(*record),
	warnings ...string) (api.ManagedFilesystem, error) {
	_, err := f.update(ctx, func(all records) error {
		r, err := all.find(name)
		if err == nil {
			r.Request++
			change(r)
		}
		return err
	})
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	return f.show(name, warnings...)
}

// create commits the record before it creates the volume, so that a repeated request finds the
// volume by the record's ID and never adopts another volume.
func (f *filesystems) create(ctx context.Context, who api.Principal, q api.FilesystemCreate,
	all records) (api.ManagedFilesystem, error) {
	err := validateCreate(&q)
	if err == nil {
		err = f.validateLogical(&q)
	}
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	q.Size = (min(q.Size, volumes.MaxSize+1) + 511) / 512 * 512
	r := all[q.Name]
	var hostWarning, volumeWarning string
	if r != nil {
		err = r.checkRepeated(&q)
	} else if r, hostWarning, err = f.newRecord(ctx, all, &q); err == nil {
		_, err = f.update(ctx, func(all records) error { all[q.Name] = r; return nil })
	}
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	if r.Logical != nil { // one of the hosts creates the logical volume
		return f.request(ctx, q.Name, (*record).mountOnAllHosts, hostWarning)
	}
	if r.Volume == "" {
		create := f.creator.CreateVolume
		if q.Reserved == nil {
			create = f.creator.CreateReservableVolume
		}
		volumeWarning, err = create(ctx, who,
			api.VolumeCreate{Name: q.Name, Size: r.Format.Size, Replicas: r.Replicas, RequestID: r.ID.String(),
				Reserved: q.Reserved != nil && *q.Reserved})
		if err != nil {
			f.undoCreate(ctx, q.Name)
			if e := httpapi.Error(err); e.Code == api.CodeTimeout {
				return api.ManagedFilesystem{}, api.Errorf(e.Code, "repeat the command, which continues where it stopped", "%s", e.Message)
			}
			return api.ManagedFilesystem{}, err
		}
	}
	var reserveWarning string
	if q.Reserved == nil && r.Size == 0 { // not if the request is repeated for a finished filesystem
		reserveWarning = f.editor.ReserveByDefault(ctx, r.ID.String())
	}
	return f.request(ctx, q.Name, (*record).mountOnAllHosts, hostWarning, volumeWarning, reserveWarning)
}

// undoCreate removes the record of a filesystem whose volume could not be created. If that fails,
// status reports the record.
func (f *filesystems) undoCreate(ctx context.Context, name string) {
	if f.Current(ctx) != nil {
		return // the volume may still appear
	}
	_, _ = f.update(ctx, func(all records) error {
		if r, c := all[name], f.observe(nil); r != nil {
			if r.advance(c); r.Size == 0 && c.volume(r) == nil {
				delete(all, name)
			}
		}
		return nil
	})
}

// recordFor returns a record with the name, the hosts and the mount of a request, after checking that
// they are available.
func (f *filesystems) recordFor(all records, c *cluster, q *api.FilesystemCreate) (*record, error) {
	hosts := q.Hosts
	for _, m := range c.members.List() {
		if len(q.Hosts) == 0 && m.Roles.Host {
			hosts = append(hosts, m.Name)
		}
	}
	if err := checkHosts(all, c, q.Name, q.Mount, hosts); err != nil {
		return nil, err
	}
	if err := f.checkServices(&record{Mount: q.Mount}, nil, hosts); err != nil {
		return nil, err
	}
	var lockspaceExists bool
	f.Cluster().Read(func(v machines.View) { lockspaceExists = v.Locks.State().Spaces[q.Name] != nil })
	switch {
	case len(all) >= maxFilesystems:
		return nil, api.Errorf(api.CodeRefused, "clusteradm fs list",
			"the cluster has reached its limit of %d managed filesystems", maxFilesystems)
	case !slices.ContainsFunc(hosts, c.active):
		return nil, api.Errorf(api.CodeRefused, "clusteradm node list",
			"filesystem %s needs an online node with the host role to prepare it", q.Name)
	case lockspaceExists:
		return nil, api.Errorf(api.CodeExists, "clusteradm lock spaces",
			"another filesystem or application already uses the lockspace %s", q.Name)
	}
	r := &record{ID: uuid.New(), Mount: q.Mount, Options: q.Options, Hosts: map[string]uint64{}, Request: 1,
		Format: format{Table: c.members.Name + ":" + q.Name}}
	for _, node := range hosts {
		r.addHost(node)
	}
	if q.LogicalVolume != "" {
		r.Logical = &logicalVolume{Name: q.LogicalVolume}
		return r, all.checkLogicalUnused(q.LogicalVolume)
	}
	return r, nil
}

// newRecord returns the record for a new volume, after checking that the request can succeed.
func (f *filesystems) newRecord(ctx context.Context, all records, q *api.FilesystemCreate) (*record, string, error) {
	c := f.observe(nil)
	r, err := f.recordFor(all, c, q)
	switch {
	case err != nil:
		return nil, "", err
	case r.Logical == nil && c.storage.VolumeByName(q.Name) != nil:
		return nil, "", api.Errorf(api.CodeExists, "choose another name, or keep its GFS2 filesystem with clusteradm fs adopt",
			"volume %s already exists, and fs create formats only a volume that it has created", q.Name)
	case q.Size > volumes.MaxSize:
		return nil, "", api.Errorf(api.CodeUsage, "", "invalid size: must be at most 8 PiB").WithReason(api.ReasonTooLarge)
	}

	hosts := r.hostNames()
	check := checkRequest{Mount: q.Mount}
	if r.Logical != nil {
		check.Logical = logicalCheck{Name: r.Logical.Name, NewSize: q.Size}
	} else {
		r.Replicas = cmp.Or(q.Replicas, f.creator.FilesystemReplicas(len(c.members.Storage())))
	}
	r.Format.Size, r.Format.Journals, r.Format.Time = q.Size, len(hosts), f.Clock.Wall().Unix()
	err = r.Format.planJournals(r.ID)
	if errors.Is(err, mkfs.ErrNoFit) {
		return nil, "", api.Errorf(api.CodeUsage, "repeat the command with a larger --size",
			"%s is too small for a filesystem with %d journals, one for each host; the minimum is %d MiB",
			status.Bytes(q.Size), len(hosts), r.Format.minimumMiB(r.ID))
	}
	if err != nil {
		return nil, "", api.Errorf(api.CodeRefused, "", "cannot use the lock table %s: %v", r.Format.Table, err)
	}
	warning, err := f.checkPrerequisites(ctx, c, hosts, check)
	return r, warning, err
}

// planJournals adds the spare journals that fit, and sets the size of the journals.
func (f *format) planJournals(id uuid.UUID) error {
	// Journals stop growing with the volume long before this size, and a plan takes memory in
	// proportion to the size.
	sample := *f
	sample.Size = min(f.Size, 1<<40)
	for spare := int(min(f.Size/bytesPerSpareJournal, maxSpareJournals)); ; spare-- {
		sample.Journals = f.Journals + spare
		l, err := sample.layout(id)
		if err == nil {
			f.Journals, f.JournalMB = sample.Journals, l.JournalMB
		}
		if err == nil || spare == 0 {
			return err
		}
	}
}

// minimumMiB returns the first size from f.Size on, in MiB, into which the journals fit.
func (f format) minimumMiB(id uuid.UUID) int64 {
	const limit = 1 << 16 // far more than the journals of the largest cluster need
	for mib := f.Size>>20 + 1; ; mib++ {
		f.Size = mib << 20
		if _, err := f.layout(id); !errors.Is(err, mkfs.ErrNoFit) || mib >= limit {
			return mib
		}
	}
}

func errRemoving(name string) error {
	return api.Errorf(api.CodeConflict, "clusteradm status", "filesystem %s is being removed", name)
}

// grow resizes the volume. The leader task and the agents then grow the filesystem.
func (f *filesystems) grow(ctx context.Context, who api.Principal, req api.Named[api.FilesystemGrow],
	all records) (api.ManagedFilesystem, error) {
	q := req.Body
	name := req.Name
	r, err := all.find(name)
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	var warning string
	var grown int64
	switch b := f.observe(nil).backing(r); {
	case r.Removing:
		err = errRemoving(name)
	case b == nil || r.Size == 0:
		err = api.Errorf(api.CodeConflict, "clusteradm status", "filesystem %s is not ready, or has no volume", name)
	case b.volume == nil && q.Size < b.size && q.Size == r.Logical.Requested:
		warning = r.sameSizeWarning(name, b.size)
	case q.Size < b.size:
		err = api.Errorf(api.CodeRefused, advice.Run("fs show %s", name),
			"GFS2 cannot shrink: the volume of filesystem %s already has %s", name, status.Bytes(b.size))
	case q.Size == b.size:
		warning = r.sameSizeWarning(name, q.Size)
	case q.Size-r.Size < ondisk.MinRGMB<<20:
		err = api.Errorf(api.CodeUsage, "repeat the command with a larger --size",
			"filesystem %s has %s, and GFS2 grows by at least %d MiB", name, status.Bytes(r.Size), ondisk.MinRGMB)
	case b.volume == nil:
		grown, err = f.extendLogical(ctx, name, r, q.Size)
	default:
		warning, err = f.editor.ResizeVolume(ctx, who, b.volume, q.Size)
	}
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	return f.request(ctx, name, func(r *record) {
		if r.Logical != nil {
			r.Logical.Size, r.Logical.Requested = max(r.Logical.Size, grown), q.Size
		}
	}, warning)
}

// sameSizeWarning returns the warning for a request to grow to the size that the volume already has.
// It returns "" if the filesystem still has to grow, because the request then retries that.
func (r *record) sameSizeWarning(name string, size int64) string {
	if r.Size < size || r.Journals < r.journalsNeeded() {
		return ""
	}
	return "filesystem " + name + " already has " + status.Bytes(size) + ", so nothing changes"
}

func (f *filesystems) changeHost(ctx context.Context, _ api.Principal, req api.Named[api.FilesystemHostChange],
	all records) (api.ManagedFilesystem, error) {
	q := req.Body
	name, c := req.Name, f.observe(nil)
	r, err := all.find(name)
	switch {
	case err != nil:
		return api.ManagedFilesystem{}, err
	case (q.Add == "") == (q.Remove == ""):
		return api.ManagedFilesystem{}, api.Errorf(api.CodeUsage, "", "exactly one of the fields add and remove must be set")
	case q.Remove != "" && c.members.Members[q.Remove] == nil:
		return api.ManagedFilesystem{}, api.Errorf(api.CodeNotFound, advice.Run("fs show %s", name), "node %.130q not found",
			q.Remove)
	case q.Remove != "":
		return f.request(ctx, name, func(r *record) { r.removeHost(q.Remove) })
	case c.backing(r) == nil:
		return api.ManagedFilesystem{}, api.Errorf(api.CodeConflict, "clusteradm status", "filesystem %s has no volume", name)
	}
	if err := checkHosts(all, c, name, r.Mount, []string{q.Add}); err != nil {
		return api.ManagedFilesystem{}, err
	}
	if err := f.checkServices(r, c.volume(r), []string{q.Add}); err != nil {
		return api.ManagedFilesystem{}, err
	}
	warning, err := f.checkPrerequisites(ctx, c, []string{q.Add}, checkRequest{WWID: c.backing(r).wwid, Mount: r.Mount,
		Logical: logicalCheck{Name: r.logicalName(), Planned: r.Logical != nil && r.Size == 0}})
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	return f.request(ctx, name, func(r *record) {
		r.Removing, r.KeepVolume = false, false
		r.addHost(q.Add)
	}, warning)
}

func (f *filesystems) retire(ctx context.Context, _ api.Principal, req api.Named[api.FilesystemRetire],
	all records) (api.ManagedFilesystem, error) {
	q := req.Body
	if r := all[req.Name]; r != nil && !q.KeepVolume {
		if v := f.observe(nil).volume(r); v != nil && v.HeldSnapshot() != nil {
			return api.ManagedFilesystem{},
				api.Errorf(api.CodeRefused, advice.Run("snapshot release %s %s", v.Name, v.HeldSnapshot().Name),
					"volume %s has a held snapshot, so it cannot be deleted with its filesystem", v.Name)
		}
	}
	return f.request(ctx, req.Name, func(r *record) {
		r.Removing, r.KeepVolume = true, q.KeepVolume
		r.removeAllHosts()
	})
}

// remove deletes the volume before the record, so that a repeated request still finds the volume.
func (f *filesystems) remove(ctx context.Context, who api.Principal, req api.ByName, all records) (api.Done, error) {
	name := req.Name
	r, err := all.find(name)
	if err != nil {
		return api.Done{}, err
	}
	if !r.Removing || len(r.Leaving) > 0 {
		return api.Done{}, api.Errorf(api.CodeConflict, advice.Run("fs remove %s", name),
			"filesystem %s must be retired and unmounted on all hosts before it is removed", name)
	}
	message := "filesystem " + name + " was removed"
	if v := f.observe(nil).volume(r); r.Logical != nil && r.Logical.Size > 0 { // otherwise no host has seen the volume
		message += "; logical volume " + r.Logical.Name + " keeps its data until you run " + advice.Shell("lvremove %s", r.Logical.Name)
	} else if v != nil && r.KeepVolume {
		message += "; volume " + v.Name + " keeps its data"
	} else if v != nil {
		deleted, err := f.deleter.DeleteVolume(ctx, who, r.Volume)
		if err != nil {
			return api.Done{}, err
		}
		message += "; " + deleted
	}
	if _, err := f.update(ctx, func(all records) error { delete(all, name); return nil }); err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: f.Cluster().Index(), Message: message}, nil
}
