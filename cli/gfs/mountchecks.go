package gfs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
)

// reportWait is how long a mount waits for the report of a host that has just mounted the filesystem again.
const reportWait = 5 * time.Second

// sharedMount is a mount with cluster locks. Other hosts may have changed its size and its journals (SAFETY §5.18, §5.19).
type sharedMount struct {
	device, table  string
	node           string // node is the name of this host.
	spectator      bool   // A spectator uses no journal.
	alreadyMounted bool   // alreadyMounted is set if the kernel only adds a mount point.
}

// checkBefore returns an error if the mount would crash this host, or could make the others hang.
func (a *App) checkBefore(ctx context.Context, m *sharedMount) error {
	journals, err := a.checkSize(ctx, m.device)
	m.alreadyMounted = diskclaim.UsedJournals(filepath.Join(sysfsGFS2, m.table)) > 0
	if err != nil || m.spectator || m.alreadyMounted {
		return err
	}
	for end := time.Now().Add(reportWait); ; {
		others := a.otherHosts(ctx, m)
		next := len(others.Hosts) + 1 // the kernel takes the first free journal, and fails if there is none
		err := checkJournals(&others, next)
		if err == nil || next > journals {
			return nil
		}
		if !time.Now().Before(end) || (env.Real{}).Sleep(ctx, 250*time.Millisecond) != nil {
			return err
		}
	}
}

// checkAfter repeats the checks on the new mount at dir, and undoes the mount if one fails. Another host writes its
// changes to the disk only when this host's kernel asks for them, so checkBefore may have read an older state.
func (a *App) checkAfter(ctx context.Context, m *sharedMount, dir string, say func(format string, x ...any)) error {
	ctx = context.WithoutCancel(ctx)
	kernel := filepath.Join(sysfsGFS2, m.table)
	journals, err := a.checkSize(ctx, m.device)
	if used := diskclaim.UsedJournals(kernel); err == nil && used > 0 && !m.alreadyMounted {
		others := a.otherHosts(ctx, m)
		if err = checkJournals(&others, used); err == nil && journals > 0 {
			if err := diskclaim.RecordJournals(a.RunDir, kernel, journals); err != nil {
				say("cannot record the number of journals, so a later mount may use one that this host cannot replay: %v", err)
			}
		}
	}
	if err == nil {
		return nil
	}
	if failed := a.Unmount(dir, 0); failed != nil {
		return errors.Join(fmt.Errorf("%s is mounted, and you must unmount it: %w", dir, failed), err)
	}
	return err
}

// checkSize returns an error if the device is smaller than its filesystem. It also returns the number of journals, or
// 0 if it is unknown. The kernel decides about a filesystem that cannot be read, because a replay may repair it.
func (a *App) checkSize(ctx context.Context, device string) (journals int, _ error) {
	d, err := a.open(ctx, device, false)
	if err != nil {
		return 0, errors.New(pathText(device, err))
	}
	defer d.Close()
	dropCache(api.DiskClaim{Path: device, Device: diskclaim.Identify(device).Number})
	f, err := fs.Open(d)
	if err != nil {
		return 0, nil //nolint:nilerr // see above
	}
	groups, _ := f.RGs()
	if need := int64(fs.End(groups)) << f.Geometry().Shift; need > d.Size() {
		return 0, refuse("run lvchange --refresh on this host for a logical volume, or rescan the disk; then repeat the command",
			"%s has %d bytes on this host, but its filesystem needs %d bytes, so this host would crash", device, d.Size(), need)
	}
	journals, _ = f.Journals()
	return journals, nil
}

// otherHosts returns the cluster's view of the filesystem without this host. It is empty if the cluster does not respond.
func (a *App) otherHosts(ctx context.Context, m *sharedMount) api.Filesystem {
	f, _ := a.sharedFilesystem(ctx, m.table) // status reports a mount that was not checked
	f.Hosts = slices.DeleteFunc(f.Hosts, func(host string) bool { return host == m.node })
	delete(f.KnownJournals, m.node)
	return f
}

// checkJournals returns an error if a host of f knows fewer journals than the given number.
func checkJournals(f *api.Filesystem, journals int) error {
	outdated := slices.DeleteFunc(slices.Sorted(maps.Keys(f.KnownJournals)), func(host string) bool {
		return f.KnownJournals[host] >= journals
	})
	if len(outdated) == 0 {
		return nil
	}
	hosts := strings.Join(outdated, ", ")
	return refuse("unmount the filesystem and mount it again on "+hosts+"; then repeat the command",
		"this host would use journal %d, which was added after %s was mounted on %s, so the filesystem would hang if this host failed",
		journals-1, f.Table, hosts)
}
