package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

const (
	markerDir = "readers"
	// markerLifetime is how long a marker protects its backup after the last renewal. It lets a job
	// outlast a failover or a short outage.
	markerLifetime = 10 * time.Minute
	// markerRenewal is the time between two renewals of a marker.
	markerRenewal = 15 * time.Second
	// markerPolls is how often a removal reads a marker that seems to have expired, within the time of
	// three renewals.
	markerPolls = 15
)

// marker tells the other clusters of a repository that a job is reading a backup.
type marker struct {
	Cluster  string    `json:"cluster"`
	Renewed  time.Time `json:"renewed"` // by the clock of the reader
	Released bool      `json:"released,omitempty"`
}

func markerName(backup, job string) string { return markerDir + "/" + backup + "_" + job }

// Reader identifies a job that reads a backup.
type Reader struct {
	Cluster string `json:"cluster"` // UUID
	Job     string `json:"job"`
}

// InUse is the error for a removal that has left a backup because a job is reading it.
type InUse struct {
	Backup string `json:"backup"`
	Reader Reader `json:"reader"`
	// Left lists all backups that the removal has not deleted.
	Left []string `json:"left"`
}

// Error names the backup and its reader.
func (e *InUse) Error() string {
	return fmt.Sprintf("backup %s is being restored or verified by job %s of cluster %.36s", e.Backup, e.Reader.Job, e.Reader.Cluster)
}

// Mark protects a backup and its parents from RemoveUnread until the caller calls stop. The caller must
// read the backup's manifest only afterward. If release is false, the marker stays until it expires, for
// the job's next attempt. Mark ignores errors, because a full or read-only repository must be readable.
func (r *Repository) Mark(ctx context.Context, backup string, reader Reader) (stop func(release bool)) {
	name, written := markerName(backup, reader.Job), false
	put := func(released bool) {
		m := marker{Cluster: reader.Cluster, Renewed: time.Now().UTC(), Released: released}
		err := r.putJSON(ctx, name, name, m)
		if err != nil {
			err = r.putJSON(ctx, name, name, m)
		}
		written = written || err == nil
	}
	put(false)
	stopped := make(chan struct{})
	var renewals sync.WaitGroup
	renewals.Go(func() {
		for {
			select {
			case <-time.After(cmp.Or(r.renewEvery, markerRenewal)):
				put(false)
			case <-stopped:
				return
			}
		}
	})
	return func(release bool) {
		close(stopped)
		renewals.Wait()
		if release && r.store.Delete(ctx, name) != nil && written {
			put(true) // the bucket denies deletions
		}
	}
}

// RemoveUnread deletes backups, which must be ordered so that each is before its parent. It leaves a
// backup that has a current marker, and that backup's parents, and then returns an *InUse. Unless partial
// is set, it then leaves all remaining backups. It ignores the markers of the jobs in ended.
func (r *Repository) RemoveUnread(ctx context.Context, ids []string, partial bool, ended []string) error {
	inUse, err := r.findReader(ctx, ids, ended)
	if err != nil {
		return err
	}
	if inUse != nil && !partial {
		inUse.Left = ids
		return inUse
	}
	var left []string
	needed := map[string]bool{}
	for i, id := range ids {
		if !needed[id] {
			found, err := r.removeIfUnread(ctx, id, ended)
			if err != nil {
				return &Interrupted{Backup: r.firstRemaining(ctx, ids[i:]), err: err}
			}
			if found == nil {
				continue
			}
			inUse = found
		}
		m, err := r.Manifest(ctx, id)
		if err != nil || !partial { // without the manifest, each remaining backup may be a parent
			left = append(left, ids[i:]...)
			break
		}
		left, needed[m.Parent] = append(left, id), true
	}
	if len(left) == 0 {
		return nil
	}
	inUse.Left = left
	return inUse
}

// firstRemaining returns the first of the backups that may still have an object, or "". A repeated removal
// can fail at a backup that an earlier attempt has deleted completely.
func (r *Repository) firstRemaining(ctx context.Context, ids []string) string {
	for _, id := range ids {
		if e, err := r.entry(ctx, id); err != nil || e.ID != "" {
			return id
		}
	}
	return ""
}

// removeIfUnread deletes one backup, or returns its reader. A reader writes its marker and then reads the
// manifest, and this function deletes the manifest and then lists the markers. So either the reader
// finds no backup and does not start, or this function finds the marker before it deletes any data.
func (r *Repository) removeIfUnread(ctx context.Context, id string, ended []string) (*InUse, error) {
	if err := CheckID(id); err != nil {
		return nil, err
	}
	if inUse, err := r.findReader(ctx, []string{id}, ended); inUse != nil || err != nil {
		return inUse, err
	}
	name := manifestName(id)
	manifest, err := r.store.Get(ctx, name, maxDocument)
	intact := err == nil // a manifest that cannot be read must still be removable
	if err := r.store.Delete(ctx, name); err != nil {
		return nil, fmt.Errorf("delete backup %s: %w", id, err)
	}
	inUse, err := r.findReader(ctx, []string{id}, ended)
	switch {
	case inUse == nil && err == nil:
		return nil, r.Remove(ctx, id)
	case intact:
		if err := r.store.Put(ctx, name, manifest); err != nil {
			return nil, fmt.Errorf("write %s back: %w", name, err)
		}
	}
	return inUse, err
}

// findReader returns a job that reads one of the backups, or nil. It deletes their outdated markers.
func (r *Repository) findReader(ctx context.Context, ids, ended []string) (*InUse, error) {
	entries, err := r.store.List(ctx, markerDir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", markerDir, err)
	}
	for _, e := range entries {
		backup, job, _ := strings.Cut(e.Name, "_")
		if !slices.Contains(ids, backup) {
			continue
		}
		name := markerName(backup, job)
		if !slices.Contains(ended, job) {
			switch m, current, err := r.checkMarker(ctx, name); {
			case err != nil:
				return nil, fmt.Errorf("read %s: %w", name, err)
			case current:
				return &InUse{Backup: backup, Reader: Reader{Cluster: m.Cluster, Job: job}}, nil
			}
		}
		_ = r.store.Delete(ctx, name) // an outdated marker that stays has no effect
	}
	return nil, nil
}

// checkMarker returns a marker and reports whether it protects its backup. The reader's clock may be
// wrong by any amount, so a marker with an old or a future time has expired only if it is not renewed
// while this function watches it.
func (r *Repository) checkMarker(ctx context.Context, name string) (m marker, current bool, err error) {
	var first time.Time
	for poll := 0; poll <= markerPolls; poll++ {
		switch err := r.getJSON(ctx, name, name, &m); {
		case errors.Is(err, objectstore.ErrNotFound), isCorrupt(err), err == nil && m.Released:
			return m, false, nil
		case err != nil:
			return m, false, err
		case time.Since(m.Renewed).Abs() < markerLifetime, poll > 0 && !m.Renewed.Equal(first):
			return m, true, nil
		}
		first = m.Renewed
		select {
		case <-time.After(3 * cmp.Or(r.renewEvery, markerRenewal) / markerPolls):
		case <-ctx.Done():
			return m, false, ctx.Err()
		}
	}
	return m, false, nil
}
