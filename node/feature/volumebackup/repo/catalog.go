package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// parallelManifests is the number of manifests that are read at a time.
const parallelManifests = 16

// Entry is a backup in a Catalog. If its manifest is missing or damaged, Manifest has only the ID.
type Entry struct {
	Manifest
	Incomplete bool    `json:"incomplete,omitempty"`
	Damage     *Damage `json:"damage,omitempty"` // of this backup, or of a backup that it depends on
	// Independent is set for an incomplete backup whose parts show that it has no parent.
	Independent bool `json:"independent,omitempty"`
}

// Supersedes reports whether e has newer data than a backup of the same volume that was written before e.
// A schedule takes a new snapshot, so its backup always has. A manual backup may be of any snapshot, so the
// times decide, unless only the earlier backup is dated after now. If both are, now itself may be wrong.
func (e *Entry) Supersedes(earlier *Entry, now time.Time) bool {
	return e.Schedule != "" || !e.Time.Before(earlier.Time) || earlier.Time.After(now) && !e.Time.After(now)
}

// Catalog lists backups, oldest first.
type Catalog []Entry

// listIDs returns the sorted names in a directory of the repository that are IDs.
func listIDs(ctx context.Context, store objectstore.Store, dir string) ([]string, error) {
	names, err := objectstore.Names(ctx, store, dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	ids := slices.DeleteFunc(names, func(name string) bool { return CheckID(name) != nil })
	slices.Sort(ids)
	return ids, nil
}

// listing holds the sorted IDs of the backups in a repository.
type listing struct {
	ids       []string
	manifests []string // those of ids whose manifests are listed
}

// listing finds each backup through two listings, so that one faulty listing cannot hide it.
func (r *Repository) listing(ctx context.Context) (l listing, err error) {
	if l.manifests, err = listIDs(ctx, r.store, manifestDir); err != nil {
		return l, err
	}
	r.noteRead()
	l.ids, err = listIDs(ctx, r.store, dataDir)
	l.ids = slices.Compact(slices.Sorted(slices.Values(append(l.ids, l.manifests...))))
	return l, err
}

func (l listing) hasManifest(id string) bool {
	_, found := slices.BinarySearch(l.manifests, id)
	return found
}

// where returns the IDs that match.
func (l listing) where(match func(id string) bool) []string {
	return slices.DeleteFunc(slices.Clone(l.ids), func(id string) bool { return !match(id) })
}

// List returns all backups. It reads the manifests, but no parts. If sibling is the ID of a backup,
// List saves time by leaving out most backups of other volumes.
func (r *Repository) List(ctx context.Context, sibling string) (Catalog, error) {
	l, err := r.listing(ctx)
	if err != nil {
		return nil, err
	}
	c, err := r.readEntries(ctx, l, l.where(func(id string) bool { return sibling == "" || volumeTag(id) == volumeTag(sibling) }), r.entry)
	return c.ordered(), err
}

// readEntries returns the entries of those of some listed backups that have an object.
func (r *Repository) readEntries(ctx context.Context, l listing, ids []string,
	read func(context.Context, string) (Entry, error)) (Catalog, error) {
	c := make(Catalog, len(ids))
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelManifests)
	for i, id := range ids {
		group.Go(func() (err error) {
			c[i], err = read(groupCtx, id)
			if err == nil && (c[i].ID == "" || c[i].Incomplete) && l.hasManifest(id) {
				c[i], err = r.recheck(groupCtx, id, read)
			}
			if err == nil {
				r.noteRead()
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(c, func(e Entry) bool { return e.ID == "" }), nil
}

// ordered sorts entries that include their parents, marks the dependents of damaged backups, and returns c.
func (c Catalog) ordered() Catalog {
	slices.SortFunc(c, func(a, b Entry) int { return cmp.Or(a.Time.Compare(b.Time), strings.Compare(a.ID, b.ID)) })
	c.MarkDamaged(nil)
	return c
}

// ReportReads makes the progress of t count the manifests and listings that are read, instead of bytes.
func (t *Transfer) ReportReads() {
	t.onRead = func() { t.update(func(p *Progress) { p.Done++ }) }
}

func (r *Repository) noteRead() {
	if r.onRead != nil {
		r.onRead()
	}
}

// recheck returns the entry of a backup whose manifest was listed, but not found. The manifest counts as
// unreadable, unless it has been removed meanwhile.
func (r *Repository) recheck(ctx context.Context, id string, read func(context.Context, string) (Entry, error)) (Entry, error) {
	manifests, err := listIDs(ctx, r.store, manifestDir)
	if err != nil {
		return Entry{}, err
	}
	e, err := read(ctx, id)
	if err == nil && (e.ID == "" || e.Incomplete) && slices.Contains(manifests, id) {
		e = Entry{Manifest: Manifest{ID: id}, Damage: &Damage{Backup: id, Object: manifestName(id), Problem: problemListed}}
	}
	return e, err
}

// Lookup returns the part of the catalog that has a backup and the backups that it depends on.
func (r *Repository) Lookup(ctx context.Context, id string) (c Catalog, err error) {
	for id != "" && len(c) < MaxChain {
		e, err := r.entry(ctx, id)
		if err != nil {
			return nil, err
		}
		if e.ID != "" {
			c = slices.Insert(c, 0, e)
		}
		id = e.Parent
	}
	c.MarkDamaged(nil)
	return c, nil
}

// entry returns the entry of a backup, or the zero value if the backup has no objects.
func (r *Repository) entry(ctx context.Context, id string) (Entry, error) {
	m, err := r.Manifest(ctx, id)
	if damage, ok := errors.AsType[*Damage](err); ok {
		return Entry{Manifest: Manifest{ID: id}, Damage: damage}, nil
	}
	if !errors.Is(err, ErrNotFound) {
		return Entry{Manifest: m}, err
	}
	// Some S3 servers keep listing a directory after its last object has been deleted.
	objects, err := r.store.List(ctx, partDir(id))
	if err != nil || len(objects) == 0 {
		return Entry{}, err
	}
	incremental := slices.ContainsFunc(objects, func(o objectstore.Entry) bool { return strings.HasPrefix(o.Name, "incr-") })
	return Entry{Manifest: Manifest{ID: id}, Incomplete: true, Independent: !incremental}, nil
}

// Find returns the entry of a backup, or nil.
func (c Catalog) Find(id string) *Entry {
	for i := range c {
		if c[i].ID == id {
			return &c[i]
		}
	}
	return nil
}

type index map[string]*Entry

func (c Catalog) index() index {
	x := make(index, len(c))
	for i := range c {
		x[c[i].ID] = &c[i]
	}
	return x
}

// lineage returns a backup, its parent, and so on, as far as they exist.
func (x index) lineage(id string) (out []*Entry) {
	for e := x[id]; e != nil && len(out) < MaxChain; e = x[e.Parent] {
		out = append(out, e)
	}
	return out
}

// MarkDamaged adds the damage that is known by backup ID, and marks all backups that depend on a
// damaged or missing backup.
func (c Catalog) MarkDamaged(known map[string]*Damage) {
	x := c.index()
	for i := range c {
		for _, e := range x.lineage(c[i].ID) {
			c[i].Damage = cmp.Or(c[i].Damage, e.Damage, known[e.ID])
			if parent := x[e.Parent]; c[i].Damage == nil && e.Parent != "" && (parent == nil || parent.Incomplete) {
				c[i].Damage = missingParent(e.Manifest)
			}
		}
	}
}

// WithDependents returns a backup and all that depend on it, in the order in which to remove them.
func (c Catalog) WithDependents(id string) []string {
	x := c.index()
	return c.removalOrder(func(e Entry) bool { return slices.Contains(x.lineage(e.ID), x[id]) })
}

// removalOrder returns the IDs of the selected backups, each before its parent.
func (c Catalog) removalOrder(selected func(Entry) bool) (ids []string) {
	for _, e := range c {
		if selected(e) {
			ids = append(ids, e.ID)
		}
	}
	x := c.index()
	slices.SortStableFunc(ids, func(a, b string) int { return len(x.lineage(b)) - len(x.lineage(a)) })
	return ids
}
