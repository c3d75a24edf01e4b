package repo

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/volume/keeprule"
)

// These problems of a manifest last only until a catalog shows the manifest again.
const (
	problemMissing    = "the manifest is missing"
	problemListed     = "the manifest is listed, but the repository does not return it"
	problemUnreadable = "the manifest cannot be read: input/output error"
)

// IsAbsentManifest reports whether d stands for a manifest that a catalog did not find, or that its disk did not return.
func (d *Damage) IsAbsentManifest() bool {
	return d.Problem == problemMissing || d.Problem == problemListed || d.Problem == problemUnreadable
}

// MayReturn reports whether the manifest of e is listed but was not returned, so that it may be intact.
func (e *Entry) MayReturn() bool {
	return e.Volume.UUID == "" && !e.Incomplete && e.Damage != nil && e.Damage.IsAbsentManifest()
}

// ManifestDamage returns why the manifest of e could not be read, or nil if it was read.
func (e *Entry) ManifestDamage() *Damage {
	switch {
	case e.Incomplete:
		return &Damage{Backup: e.ID, Object: manifestName(e.ID), Problem: problemMissing}
	case e.Volume.UUID == "":
		return e.Damage
	}
	return nil
}

// Survey reads the manifests of the other backups of a volume before the backup m is written. It returns
// the sequence number for m, and the backups whose manifests are missing or damaged. The number is 0 if
// neither m nor another backup has one.
//
// If last is the ID of the backup that was written last, and its manifest is intact, Survey reads only that
// manifest and the newest ones. It then finds all missing manifests, but not the damage of the others.
//
// A manifest that the store fails to return does not prevent the backup, and is taken to be the newest.
func (r *Repository) Survey(ctx context.Context, m Manifest, last string) (sequence uint64, unreadable Catalog, err error) {
	l, err := r.listing(ctx)
	if err != nil {
		return 0, nil, err
	}
	ids := l.where(func(id string) bool { return volumeTag(id) == volumeTag(m.ID) })
	if older := len(ids) - unorderedWindow; last != "" && older > 0 {
		if known, err := r.Manifest(ctx, last); err == nil && known.Sequence > 0 {
			from := ids[older]
			ids = slices.DeleteFunc(ids, func(id string) bool { return id < from && id != last && l.hasManifest(id) })
		}
	}
	c, err := r.readEntries(ctx, l, ids, func(ctx context.Context, id string) (Entry, error) {
		for range 2 {
			if e, err := r.entry(ctx, id); err == nil {
				return e, nil
			}
		}
		return Entry{Manifest: Manifest{ID: id}}, ctx.Err()
	})
	var highest, unknown uint64
	for _, e := range c {
		switch {
		case e.ID == m.ID:
		case e.Volume.UUID == m.Volume.UUID:
			highest = max(highest, e.Sequence)
		case e.Volume.UUID == "":
			unknown++
			if e.ManifestDamage() != nil {
				unreadable = append(unreadable, e)
			}
		}
	}
	if highest > 0 || m.Sequence > 0 {
		sequence = highest + unknown + 1
	}
	return sequence, unreadable, err
}

// Expired returns the selected backups that the rules do not keep and that no remaining backup depends on,
// in the order in which to remove them. The backup latest is the one that was written last.
//
// Backups are ordered by their sequence numbers. Those without a number come first, in the order of their
// times. Neither a damaged backup nor one whose time is after that of latest displaces another backup
// (SAFETY §10.12).
func (c Catalog) Expired(selected func(Entry) bool, rules keeprule.Rules, zone *time.Location, latest string) []string {
	x := c.index()
	if x[latest] == nil {
		return nil
	}
	var all []*Entry
	for i := range c {
		if selected(c[i]) && c[i].ID != latest {
			all = append(all, &c[i])
		}
	}
	slices.SortStableFunc(all, func(a, b *Entry) int { return cmp.Compare(a.Sequence, b.Sequence) })
	all = append(all, x[latest])
	intact := slices.DeleteFunc(slices.Clone(all), func(e *Entry) bool { return e.Damage != nil })
	plausible := slices.DeleteFunc(slices.Clone(intact), func(e *Entry) bool { return e.Time.After(x[latest].Time) })

	kept := map[*Entry]bool{x[latest]: true}
	for _, list := range [][]*Entry{all, intact, plausible} {
		maps.Copy(kept, keeprule.Kept(list, rules, zone, func(e *Entry) time.Time { return e.Time }))
	}
	// A damaged backup stays as long as an older one is among the newest, because much of it can be restored.
	from := 0
	if len(intact) >= rules.Newest && rules.Newest > 0 {
		from = slices.Index(all, intact[len(intact)-rules.Newest])
	}
	for _, e := range all[from:] {
		kept[e] = true
	}

	needed := map[string]bool{}
	for i := range c {
		if kept[&c[i]] || !selected(c[i]) {
			for _, ancestor := range x.lineage(c[i].ID) {
				needed[ancestor.ID] = true
			}
		}
	}
	return c.removalOrder(func(e Entry) bool { return !needed[e.ID] })
}

// Newest returns the backup that a cluster has written last of a volume, or nil.
func (c Catalog) Newest(cluster, volume string) (newest *Entry) {
	for i := range c {
		if e := &c[i]; e.Cluster == cluster && e.Volume.UUID == volume && (newest == nil || e.Sequence >= newest.Sequence) {
			newest = e
		}
	}
	return newest
}

// Interrupted is the error of a removal that may have deleted only a part of a backup.
type Interrupted struct {
	// Backup is the first backup that the removal has failed to delete, and that is not gone already.
	Backup string
	err    error
}

// Error returns the text of the cause.
func (e *Interrupted) Error() string { return e.err.Error() }

// Unwrap returns the cause.
func (e *Interrupted) Unwrap() error { return e.err }
