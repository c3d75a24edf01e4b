// Package hostdisk attaches cluster volumes to the local host as disks, using the distribution's
// stock open-iscsi and multipath-tools. The package writes only to its own files, and Detach
// removes all of them.
//
// Attach is idempotent and may be repeated at any time, even after it was killed partway. It leaves
// correct state unchanged and repairs the rest. This package does not enforce exclusive access to a
// volume. The cluster refuses to attach the volume to a second host, and the targets reject all
// other initiators.
//
// The "clusteradm disk" commands and the cluster's HA services use this package.
package hostdisk

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Cluster is the interface through which a host requests its disks. Through implements it with an
// API client.
type Cluster interface {
	// Attach grants a volume to this host, or returns the login details of a volume that the host
	// already has.
	Attach(ctx context.Context, q api.DiskAttach) (api.DiskGrant, error)
	// Detach releases the volume. The targets then reject this host.
	Detach(ctx context.Context, volume string) error
}

// Wish is the desired state of a disk on this host.
type Wish struct {
	Volume string `json:"volume"`
	// Shared allows other hosts to attach the disk too. Its filesystem must support that.
	Shared bool `json:"shared,omitempty"`
	// Mount is the mount point, which is created if it is missing. If Mount is empty, the disk is
	// not mounted.
	Mount string `json:"mount,omitempty"`
	// Options are mount(8) options, in addition to those that this package always sets.
	Options string `json:"options,omitempty"`
	// Mkfs is the filesystem to create on an empty disk: ext4, xfs, or "" for none. An existing
	// filesystem is kept.
	Mkfs string `json:"-"`
	// Filesystem is the only type of filesystem that the disk may contain, or "" for any type.
	Filesystem string `json:"-"`
	// Boot requests that the disk be attached again after a reboot. Services do not set it, because
	// their placement is decided again. A volume that belongs to a service is attached, but never
	// recorded for boot.
	Boot bool `json:"boot,omitempty"`
	// WWID identifies the volume that was originally attached, because its name may have been
	// reused since. An empty WWID matches any volume.
	WWID string `json:"wwid,omitempty"`
	// ReadOnly makes the targets refuse this host's writes, and adds ro to Options. It lasts until the
	// disk is detached.
	ReadOnly bool `json:"read_only,omitempty"`
	// View is set if the volume presents a snapshot. No host can write to such a disk, so it needs no
	// cluster filesystem even if it is shared.
	View bool `json:"view,omitempty"`
	// Protect makes the mount point immutable until Detach, so that no files collect in it while the
	// filesystem is not mounted.
	Protect bool `json:"protect,omitempty"`
	// NoAutoactivation keeps this host from activating the volume groups and RAID arrays on the disk, which
	// may belong to a virtual machine. It lasts until the disk is detached.
	NoAutoactivation bool `json:"no_autoactivation,omitempty"`
	// NoMount leaves the filesystem unmounted for now, even if a mount point is recorded for boot.
	NoMount bool `json:"-"`
	// Portable makes Mkfs create a filesystem for a user who is not root and who moves it between
	// hosts. Its features do not depend on this host's tools, and it reserves no blocks for root.
	Portable bool `json:"-"`
	// PrivateReplay lets this host mount a ReadOnly disk whose journal needs recovery, by replaying the
	// journal into a temporary overlay. The disk may be shared, so no host may have write access.
	PrivateReplay bool `json:"-"`
}

// Disk describes a volume that is attached to this host.
type Disk struct {
	Volume     string `json:"volume" yaml:"volume"`
	Size       int64  `json:"size" yaml:"size"`             // bytes
	Device     string `json:"device" yaml:"device"`         // persistent name: /dev/disk/by-id/…
	Filesystem string `json:"filesystem" yaml:"filesystem"` // "" if none is recognized
	Mount      string `json:"mount,omitempty" yaml:"mount,omitempty"`
	Made       bool   `json:"made,omitempty" yaml:"made,omitempty"` // the filesystem was just created
	Paths      []Path `json:"paths" yaml:"paths"`
	Service    string `json:"service,omitempty" yaml:"service,omitempty"` // the HA service that the volume belongs to
	// ReadOnly is set if the disk is write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty" yaml:"read_only,omitempty"`

	noAutoactivation bool
}

// Path is an iSCSI path to the disk through a node that has a replica.
type Path struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"`
	Up      bool   `json:"up" yaml:"up"`
	Why     string `json:"why,omitempty" yaml:"why,omitempty"`   // why the path is down
	Next    string `json:"next,omitempty" yaml:"next,omitempty"` // suggested fix
}

// Host manages the disks of the local host. The zero value is ready to use.
type Host struct {
	// Log receives progress messages for slow steps. It may be nil.
	Log func(format string, a ...any)
	// Warn receives problems that do not make an operation fail. If it is nil, Log receives them.
	Warn func(format string, a ...any)
	// Socket is the socket of this host's clusterd, which admits GFS2 mounts. "" means the default.
	Socket string
	// External is set on a host that is not a node and uses a token. No clusterd runs there, so
	// GFS2 is mounted without the admission checks.
	External bool
	// NoPartitions keeps the host from creating devices for the partitions of its disks, which may
	// belong to virtual machines.
	NoPartitions bool
	// BeforeGrow is called before the mounted filesystem of a volume grows, and an error prevents that
	// step. It may be nil.
	BeforeGrow func(ctx context.Context, volume string) error
}

// The state directories of this package. The contents of runDir are lost at reboot, as are the
// iSCSI sessions.
const (
	wishDir = "/etc/blockhouse/disks"
	runDir  = "/run/blockhouse-disks"
)

// bootRecord is the persistent record, in wishDir, of a disk that is attached at boot.
type bootRecord struct {
	Wish
	Target string `json:"target,omitempty"`     // the target for which open-iscsi has records
	MadeIt bool   `json:"made_mount,omitempty"` // Attach created the mount point
}

// runtimeRecord is the runtime record of a disk, in runDir, which lasts until the host reboots. A
// record with a Target and no WWID belongs to a detached disk whose logout has failed.
type runtimeRecord struct {
	Grant  uint64 `json:"grant"`
	WWID   string `json:"wwid"`
	Target string `json:"target"`
	MadeIt bool   `json:"made_mount,omitempty"` // Attach created the mount point
	Mount  string `json:"mount,omitempty"`
	// Options are the options with which Mount was mounted.
	Options string `json:"options,omitempty"`
	// Manual is set if an operator attached the disk, and not a service.
	Manual bool `json:"manual,omitempty"`
	// Grown is the device size in bytes to which the filesystem was last grown.
	Grown int64 `json:"grown,omitempty"`
	// Detached is the WWID of a detached disk whose logout has failed.
	Detached string `json:"detached,omitempty"`
	// ReadOnly is set if the disk was attached read-only.
	ReadOnly bool `json:"read_only,omitempty"`
}

// mapWWID returns the WWID for which multipathd may have a map, even if the disk is detached.
func (was *runtimeRecord) mapWWID() string { return cmp.Or(was.WWID, was.Detached) }

// Has reports whether this host has attached the volume since boot and has not detached it.
func (h *Host) Has(volume string) (bool, error) {
	var was runtimeRecord
	err := readRecord(runDir, volume, &was)
	return was.WWID != "", err
}

func (h *Host) log(format string, a ...any) {
	if h.Log != nil {
		h.Log(format, a...)
	}
}

func (h *Host) warn(format string, a ...any) {
	if h.Warn == nil {
		h.log(format, a...)
		return
	}
	h.Warn(format, a...)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// readRecord decodes the record of a volume in dir into v. It leaves v unchanged if there is no
// record.
func readRecord(dir, volume string, v any) error {
	b, err := os.ReadFile(filepath.Join(dir, volume+".json"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(b, v)
	}
	if err != nil {
		return fmt.Errorf("read the state file of disk %s: %w", volume, err)
	}
	return nil
}

func writeRecord(dir, volume string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("save the state file of disk %s: %w", volume, err)
	}
	return durable.WriteFile(filepath.Join(dir, volume+".json"), append(b, '\n'), 0o600)
}

// volumesIn returns the sorted names of the volumes that have a file in any of the directories.
func volumesIn(dirs ...string) ([]string, error) {
	var names []string
	for _, dir := range dirs {
		files, err := filepath.Glob(filepath.Join(dir, "*.json"))
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			names = append(names, strings.TrimSuffix(filepath.Base(f), ".json"))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// Volumes returns the sorted names of all disks of this host: those that are attached now, by an
// operator or a service, and those that are recorded for boot.
func (h *Host) Volumes() ([]string, error) { return volumesIn(wishDir, runDir) }

// Wishes returns the desired state of each disk that is attached at boot.
func (h *Host) Wishes() ([]Wish, error) {
	names, err := volumesIn(wishDir)
	if err != nil {
		return nil, err
	}
	var out []Wish
	for _, name := range names {
		w := Wish{}
		if err := readRecord(wishDir, name, &w); err != nil {
			return nil, err
		}
		if w.Volume != "" {
			out = append(out, w)
		}
	}
	return out, nil
}

// Attach attaches a volume to this host as a disk. It requests the volume from the cluster,
// configures open-iscsi and multipath-tools, logs in to every node that has a replica, and waits
// for the device. It then creates and mounts the filesystem as specified by w. One working path is
// enough, because the others come up automatically when they can. If the host did not have the disk
// before, a failed Attach undoes its changes. A volume inherits no settings from an earlier volume
// of the same name.
func (h *Host) Attach(ctx context.Context, c Cluster, w Wish) (Disk, error) {
	unlock, err := lockVolume(ctx, w.Volume)
	if err != nil {
		return Disk{}, err
	}
	defer unlock()
	if err := h.check(&w); err != nil {
		return Disk{}, err
	}
	d, err := h.attachWithRecords(ctx, c, w)
	if errors.Is(err, errReplaced) {
		return h.attachWithRecords(ctx, c, w)
	}
	return d, err
}

// attachWithRecords completes w with the settings in this host's records, and attaches the disk. If
// the records belong to another volume, it removes them and returns errReplaced.
func (h *Host) attachWithRecords(ctx context.Context, c Cluster, w Wish) (Disk, error) {
	var before Wish
	var was runtimeRecord
	if err := errors.Join(readRecord(wishDir, w.Volume, &before), readRecord(runDir, w.Volume, &was)); err != nil {
		return Disk{}, err
	}
	if w.Mount == "" {
		w.Mount, w.Options = cmp.Or(before.Mount, was.Mount), cmp.Or(w.Options, before.Options, was.Options)
	}
	w.Shared, w.View, w.Protect = w.Shared || before.Shared, w.View || before.View, w.Protect || before.Protect
	w.ReadOnly = w.ReadOnly || before.ReadOnly || was.ReadOnly
	w.NoAutoactivation = w.NoAutoactivation || before.NoAutoactivation
	if err := w.applyReadOnly(); err != nil {
		return Disk{}, err
	}
	if err := checkUnitValues(&w, &before); err != nil {
		return Disk{}, err
	}
	if err := mayChangeForService(ctx, c, &w, &was); err != nil {
		return Disk{}, err
	}
	if err := h.mayChange(ctx, &w, &before, &was); err != nil {
		return Disk{}, err
	}
	first, undo := was.Grant == 0 && before.Volume == "", c
	if first || was.Grant == 0 && w.WWID == "" {
		undo = clusterForUndo(ctx, c, &w)
	}
	d, g, err := h.attach(ctx, c, &w, &before, &was)
	if errors.Is(err, errReplaced) {
		return d, cmp.Or(h.forgetReplaced(ctx, undo, w.Volume, &was), err)
	}
	if err != nil && first && g.Volume != "" {
		h.log("undoing the attachment of %s", w.Volume)
		end, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		if back := h.detach(end, undo, w.Volume, false); back != nil {
			e := api.AsError(err)
			err = api.Errorf(e.Code, advice.Run("disk detach %s", w.Volume),
				"%s; the volume is still attached to this host, because detaching it failed: %v",
				e.Message, back)
		}
	}
	return d, err
}

// clusterForUndo returns the Cluster through which a failed first attach is undone. If an operator
// has already attached the volume for this host with disk attach --print, the host keeps the
// volume, because its token may be unable to attach it again. A service always releases its volume.
func clusterForUndo(ctx context.Context, c Cluster, w *Wish) Cluster {
	if !w.Boot {
		return c
	}
	ask, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	if _, err := c.Attach(ask, api.DiskAttach{Volume: w.Volume, Held: true}); err != nil {
		return c
	}
	return keepsVolume{c}
}

// keepsVolume is a Cluster whose Detach leaves the volume attached.
type keepsVolume struct{ Cluster }

func (keepsVolume) Detach(context.Context, string) error { return nil }

// applyReadOnly adds the ro mount option for a read-only disk, and rejects settings that would
// write to such a disk.
func (w *Wish) applyReadOnly() error {
	options := mountopt.Split(w.Options)
	switch {
	case !w.ReadOnly:
	case w.Mkfs != "", slices.Contains(options, "rw"):
		return api.Errorf(api.CodeUsage, "attach it without --read-only, after "+advice.Run("disk detach %s", w.Volume)+
			" if it is attached",
			"attach %s: a read-only disk cannot be formatted or mounted read-write", w.Volume)
	case !slices.Contains(options, "ro"):
		w.Options = strings.TrimPrefix(w.Options+",ro", ",")
	}
	return nil
}

// checkName refuses a volume name that cannot be the name of a file.
func checkName(volume string) error {
	if volume == "" || volume != filepath.Base(volume) || volume[0] == '.' || volume == "/" {
		return api.Errorf(api.CodeUsage, "clusteradm volume list", "invalid volume name %q", volume)
	}
	return nil
}

// check validates w and the required tools before anything is changed. It also resolves symbolic
// links in w.Mount.
func (h *Host) check(w *Wish) error {
	if err := checkName(w.Volume); err != nil {
		return err
	}
	if w.Mkfs != "" && w.Mkfs != "ext4" && w.Mkfs != "xfs" {
		return api.Errorf(api.CodeUsage, "",
			"unsupported filesystem %q: must be ext4 or xfs; to create GFS2, run mkfs-gfs", w.Mkfs)
	}
	if w.Mkfs != "" && w.Shared {
		return api.Errorf(api.CodeUsage, "",
			"cannot create %s on a shared disk: mounting it on several hosts would corrupt it; to create GFS2, "+
				"run mkfs-gfs", w.Mkfs)
	}
	if w.Mount != "" && (!filepath.IsAbs(w.Mount) || filepath.Clean(w.Mount) == "/") {
		return api.Errorf(api.CodeUsage, "", "invalid mount point %q: must be an absolute path other than /", w.Mount)
	}
	if w.Mount != "" {
		dir, err := mountdir.Resolve(w.Mount)
		if err != nil {
			return api.Errorf(api.CodeUsage, "", "invalid mount point %q: %v", w.Mount, err)
		}
		w.Mount = dir
	}
	return requireTools(w.Mkfs)
}

// mayChange rejects changes that are not allowed while the disk is mounted: a different mount
// point, or sharing a single-host filesystem. If the mount point changes, it removes the old mount
// unit.
func (h *Host) mayChange(ctx context.Context, w, before *Wish, was *runtimeRecord) error {
	on := mountsOf(deviceNumber(mapOf(was.WWID)))
	for _, m := range on {
		if w.Shared && !shareable(m.kind) {
			return notShared(w.Volume, m.kind)
		}
		if m.dir == was.Mount && m.dir != w.Mount {
			return api.Errorf(api.CodeConflict, advice.Run("disk detach %s", w.Volume), "%s is mounted on %s", w.Volume, m.dir)
		}
	}
	if before.Mount != w.Mount {
		h.unprotect(before)
		return h.removeMountUnit(ctx, before)
	}
	return nil
}

func notShared(volume, kind string) error {
	return api.Errorf(api.CodeRefused, advice.Run("disk detach %s", volume)+", then attach it without --shared",
		"refusing to mount the shared disk %s: it contains %s, which is corrupted if several hosts mount it", volume, kind)
}

// requestGrant requests a disk from the cluster. If wwid is not empty and the volume of that name
// has a different WWID, granted releases the volume immediately and returns an error. The exception
// is the volume with WWID has, which this host has attached since boot.
func requestGrant(ctx context.Context, c Cluster, ask api.DiskAttach, wwid, has string) (api.DiskGrant, error) {
	g, err := c.Attach(ctx, ask)
	if err != nil || wwid == "" || g.WWID == wwid || g.WWID == has {
		return g, err
	}
	if err := c.Detach(ctx, ask.Volume); err != nil {
		return api.DiskGrant{}, fmt.Errorf("release the different volume that is now named %s: %w", ask.Volume, err)
	}
	return api.DiskGrant{}, api.Errorf(api.CodeRefused,
		advice.Run("disk detach %s", ask.Volume)+", or attach the new volume by name",
		"the volume %s that was attached to this host no longer exists, and a different volume now has that name",
		ask.Volume)
}

func (h *Host) attach(ctx context.Context, c Cluster, w, before *Wish, was *runtimeRecord) (d Disk, g api.DiskGrant,
	err error) {
	ask := api.DiskAttach{Volume: w.Volume, Shared: w.Shared, ReadOnly: w.ReadOnly}
	if was.WWID != "" && inUse(ctx, was.WWID) {
		ask.InUse, ask.Grant = true, was.Grant
	}
	if g, err = requestGrant(ctx, c, ask, w.WWID, was.WWID); err != nil {
		return d, g, err
	}
	if replaced(&g, before, was) {
		return d, g, errReplaced
	}
	now := *was
	now.Grant, now.WWID, now.Target, now.Detached = g.Grant, g.WWID, g.Target, ""
	now.ReadOnly = g.ReadOnly
	now.Manual = was.Manual || w.Boot && (g.Service == "" || was.WWID == "")
	if err := h.leaveToService(ctx, c, w, &g, was); err != nil {
		return d, g, err
	}

	d = Disk{Volume: g.Volume, Size: g.Size, Service: g.Service, ReadOnly: g.ReadOnly, noAutoactivation: w.NoAutoactivation}
	if err := h.prepare(ctx, w.Volume, &g, &now); err != nil {
		return d, g, err
	}
	if w.NoAutoactivation {
		if err := preventAutoactivation(ctx, g.WWID); err != nil {
			return d, g, err
		}
		if w.Boot {
			h.warnOfActiveContents(&g)
		}
	}
	reserveForMultipath(ctx, g.WWID)
	if d.Paths, err = h.login(ctx, &g); err != nil {
		return d, g, err
	}
	if d.Device, err = h.waitForDevice(ctx, &g); err != nil {
		return d, g, err
	}
	d.Size = h.grow(ctx, &g)
	h.restoreQueueing(ctx, g.WWID)
	h.raiseRecoveryTimeouts(&g)
	if d.Filesystem, err = filesystemOf(ctx, d.Device); err != nil {
		return d, g, err
	}
	if err := w.checkFilesystem(&d); err != nil {
		return d, g, err
	}
	if ask.GFS2, err = checkSharing(w, &d, &g); err != nil {
		return d, g, err
	}
	if ask.GFS2 {
		shared, err := c.Attach(ctx, ask)
		if err != nil {
			return d, g, err // the caller needs the first grant to undo the attachment
		}
		g = shared
	}

	if w.Mkfs != "" && d.Filesystem != w.Mkfs {
		h.log("creating %s filesystem on %s", w.Mkfs, w.Volume)
		if err := h.mkfs(ctx, layout{w.Mkfs, w.Portable}, d.Device); err != nil {
			return d, g, err
		}
		d.Filesystem, d.Made = w.Mkfs, true
	}
	if w.Mount != "" && now.Mount != w.Mount {
		var boot bootRecord
		if err := readRecord(wishDir, w.Volume, &boot); err != nil {
			return d, g, err
		}
		now.Mount, now.MadeIt = w.Mount, !exists(w.Mount) || boot.MadeIt && boot.Mount == w.Mount
		now.Options = w.Options
		if err := writeRecord(runDir, w.Volume, now); err != nil {
			return d, g, err
		}
	}
	if w.Boot = w.Boot || exists(filepath.Join(wishDir, w.Volume+".json")); w.Boot {
		if err := h.enableAtBoot(ctx, w, &d); err != nil {
			return d, g, err
		}
	}
	if w.NoMount {
		return d, g, nil
	}
	if w.Mount != "" {
		// Only a Wish that was recorded for boot has a WWID.
		if err := h.mount(ctx, w, &d, !now.Manual || w.WWID != ""); err != nil {
			return d, g, err
		}
	}
	d.Mount = w.Mount
	return d, g, nil
}

// prepare records a disk as attached, and sets up the daemons and units for it. The record is
// written under the setup lock, so that the detach of another disk does not remove the setup.
func (h *Host) prepare(ctx context.Context, volume string, g *api.DiskGrant, now *runtimeRecord) error {
	return withSetupLock(ctx, func() error {
		if err := writeRecord(runDir, volume, now); err != nil {
			return err
		}
		if err := h.ensureDaemons(ctx, g); err != nil {
			return err
		}
		if err := setInitiatorName(ctx, g.Initiator); err != nil || !now.Manual {
			return err
		}
		return startHostUnits(ctx)
	})
}

// checkSharing returns an error if a single-host filesystem would be mounted from a shared disk, or
// if the device of a clustered GFS2 filesystem is shorter than its volume. The result gfs2 is true
// if the caller must report a clustered GFS2 filesystem to the cluster, so that other hosts may
// attach the disk too.
func checkSharing(w *Wish, d *Disk, g *api.DiskGrant) (gfs2 bool, err error) {
	kind := cmp.Or(d.Filesystem, w.Mkfs)
	if kind == "gfs2" {
		proto, err := lockProto(d.Device, w.Options)
		if err != nil {
			return false, err
		}
		if proto == "lock_nolock" {
			kind = "gfs2 with lock_nolock"
		}
	}
	if g.Shared && w.Mount != "" && kind != "" && !shareable(kind) && (!w.View && !w.PrivateReplay || !g.ReadOnly) {
		return false, notShared(w.Volume, kind)
	}
	if kind == "gfs2" && d.Size < g.Size { // another host may have grown the filesystem past the device's end
		return false, api.Errorf(api.CodeConflict, advice.Run("disk check %s", g.Volume),
			"cannot use the GFS2 filesystem on %s: the device has %d bytes, but the volume has grown to %d",
			g.Volume, d.Size, g.Size)
	}
	return kind == "gfs2" && !w.Shared, nil
}

func exists(path string) bool { _, err := os.Lstat(path); return err == nil }

// Detach unmounts a disk, logs out, removes what Attach has set up, and releases the volume. With
// force, it continues even if applications still use the disk or no path is left, and their
// unwritten data is lost. A repeated call completes the remaining steps. Once the device is gone,
// this host cannot write to the volume, so a failed logout is only a warning. Follow and the next
// Detach retry the logout.
func (h *Host) Detach(ctx context.Context, c Cluster, volume string, force bool) error {
	unlock, err := lockVolume(ctx, volume)
	if err != nil {
		return err
	}
	defer unlock()
	return h.detach(ctx, c, volume, force)
}

// detachScope determines whether a detach also removes what attaches and mounts the disk at boot.
type detachScope int

const (
	permanently detachScope = iota
	temporarily
)

func (h *Host) detach(ctx context.Context, c Cluster, volume string, force bool) error {
	return h.detachFor(ctx, c, volume, force, permanently)
}

func (h *Host) detachFor(ctx context.Context, c Cluster, volume string, force bool, scope detachScope) error {
	var w bootRecord
	var was runtimeRecord
	if err := errors.Join(readRecord(wishDir, volume, &w), readRecord(runDir, volume, &was)); err != nil {
		return err
	}
	if err := h.unmount(ctx, &w.Wish, &was, force); err != nil {
		return err
	}
	if scope == permanently {
		h.unprotect(&w.Wish)
		if was.MadeIt || was.Mount == "" && w.MadeIt {
			_ = os.Remove(cmp.Or(was.Mount, w.Mount)) // only if it is empty
		}
	}
	// The disk has not been attached since boot, or its attach has failed after reserveForMultipath.
	if wwid := cmp.Or(was.WWID, w.WWID); wwid != "" && (was.WWID == "" || mapOf(wwid) == "") {
		_, _ = runTool(ctx, "multipath", "-w", wwid)
	}
	var stuck error
	if was.WWID != "" {
		if stuck = h.dropMap(ctx, was.WWID, force); stuck != nil && !force {
			return stuck
		}
	}
	var pending string // the target at which this host is still logged in
	if target := cmp.Or(was.Target, w.Target); target != "" {
		err := h.logout(ctx, target)
		if err != nil && stuck != nil {
			return err
		}
		if err != nil {
			pending = target
			h.warn("disk %s is detached, but its iSCSI sessions remain: %s; to retry, run %s",
				volume, strings.ReplaceAll(err.Error(), "\n", " "), advice.Run("disk detach %s", volume))
		}
	}
	if stuck != nil {
		// Repeat this step, because multipathd changed the map when the paths were removed.
		failWithoutPath(ctx, was.WWID)
	} else if was.mapWWID() != "" {
		// Unless find_multipaths is strict, multipathd may have recreated the map before the logout.
		if err := h.dropMap(ctx, was.mapWWID(), true); err != nil {
			return err
		}
	}
	if scope == temporarily && pending != "" { // the retry of the logout removes the boot record
		scope = permanently
		h.unprotect(&w.Wish)
	}
	if scope == permanently {
		if err := h.removeMountUnit(ctx, &w.Wish); err != nil {
			return err
		}
	}

	// Release the volume last, so that the targets do not reject writes that are still in flight.
	err := c.Detach(ctx, volume)
	if err != nil && (api.AsError(err).Code != api.CodeNotFound || was.Target == "" && w.Volume == "") {
		return err
	}
	if stuck != nil {
		// Keep the record of the grant, so that stale data in those applications' memory cannot
		// overwrite what other hosts write.
		return api.Errorf(api.CodeConflict, "stop those processes, then run "+advice.Run("disk detach %s --force", volume),
			"%s is detached, but processes on this host still use it, and their writes are lost: %v", volume, stuck)
	}
	if scope == temporarily && w.Volume != "" {
		return remove(filepath.Join(runDir, volume+".json"))
	}
	return h.cleanUp(ctx, volume, cmp.Or(was.mapWWID(), w.WWID), pending)
}

// cleanUp removes the files of a detached disk, and with the last disk the setup that all disks
// share. If pending names a target, a record of it remains until the logout has succeeded.
func (h *Host) cleanUp(ctx context.Context, volume, wwid, pending string) error {
	err := errors.Join(remove(filepath.Join(wishDir, volume+".json")), remove(multipathFileOf(wwid)),
		allowAutoactivation(ctx, wwid))
	if err == nil && pending != "" {
		return writeRecord(runDir, volume, runtimeRecord{Target: pending, Detached: wwid})
	}
	if err == nil {
		err = remove(filepath.Join(runDir, volume+".json"))
	}
	if err != nil {
		return fmt.Errorf("remove the state file of disk %s: %w", volume, err)
	}
	err = withSetupLock(ctx, func() error {
		if left, err := h.Volumes(); err != nil || len(left) > 0 {
			return err
		}
		_ = os.Remove(wishDir) // fails if the directory contains other files
		_ = os.Remove(runDir)
		return h.dropSetup(ctx)
	})
	if err != nil {
		h.warn("disk %s is detached, but the iSCSI and multipath setup could not be removed: %v", volume, err)
	}
	return nil
}

// remove removes a file if it exists.
func remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// apiCluster implements Cluster with the API.
type apiCluster struct{ c *api.Client }

// Through returns a Cluster that uses the API client c. On a node, pass the client of the local
// socket.
func Through(c *api.Client) Cluster { return apiCluster{c} }

func (t apiCluster) Attach(ctx context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	return api.Call(ctx, t.c, api.RouteAttachDisk, q)
}

func (t apiCluster) Detach(ctx context.Context, volume string) error {
	_, err := api.Call(ctx, t.c, api.RouteDetachDisk, api.DiskDetach{Volume: volume, Host: "-"})
	return err
}
