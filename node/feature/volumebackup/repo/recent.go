package repo

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"
)

// unorderedWindow is how many backups of a volume are read from each end of those whose order of writing only
// their manifests show. A clock that was ahead gives the last IDs, and a clock that was reset gives the first.
const unorderedWindow = 8

// Selection describes the backups that the recovery of a cluster needs.
type Selection struct {
	// Cluster and Volumes are the UUIDs of the cluster and of its volumes.
	Cluster string   `json:"cluster"`
	Volumes []string `json:"volumes,omitempty"`
	// Until, unless it is zero, is the time at which the backups must have been the newest.
	Until time.Time `json:"until,omitzero"`
	// Backups lists further backups.
	Backups []string `json:"backups,omitempty"`
	// Complete lists backups whose volumes are needed with all their backups.
	Complete []string `json:"complete,omitempty"`
}

// Recent returns a catalog that has the selected backups, and the newest chains of each volume in the repository.
// It has all backups of a volume if one of those is damaged, or if several volumes or clusters share the hash in
// their IDs. Because backups are missing from the result, it must never decide a removal.
func (r *Repository) Recent(ctx context.Context, s Selection) (c Catalog, _ error) {
	l, err := r.listing(ctx)
	if err != nil {
		return nil, err
	}
	saves, err := r.Saves(ctx)
	if err != nil {
		return nil, err
	}
	unread, byTag := map[string]bool{}, map[string][]string{}
	for _, id := range l.ids {
		unread[id], byTag[volumeTag(id)] = true, append(byTag[volumeTag(id)], id)
	}
	readChains := func(ids []string) error {
		for len(ids) > 0 {
			var fresh []string
			for _, id := range ids {
				if unread[id] {
					fresh, unread[id] = append(fresh, id), false
				}
			}
			found, err := r.readEntries(ctx, l, fresh, r.entry)
			if err != nil {
				return err
			}
			c, ids = append(c, found...), nil
			for _, e := range found {
				ids = append(ids, e.Parent)
			}
		}
		return nil
	}
	if err := readChains(slices.Concat(s.Backups, l.newest(saves, s.Until))); err != nil {
		return nil, err
	}
	var rest []string
	for tag := range s.irregularTags(c.ordered()) {
		rest = append(rest, byTag[tag]...)
	}
	if err := readChains(rest); err != nil {
		return nil, err
	}
	return c.ordered(), nil
}

// Relation selects the volumes that have one of some UUIDs as their UUID or identity, and those whose first or latest
// backup has a name.
type Relation struct {
	Volumes []string `json:"volumes"`
	Name    string   `json:"name"`
}

// Related returns all backups of the selected volumes. Of every other volume, it reads only the first and the
// latest manifest.
func (r *Repository) Related(ctx context.Context, to Relation) (Catalog, error) {
	l, err := r.listing(ctx)
	if err != nil {
		return nil, err
	}
	first, latest := map[string]string{}, map[string]string{}
	for _, id := range l.manifests {
		tag := volumeTag(id)
		first[tag], latest[tag] = cmp.Or(first[tag], id), id
	}
	ends := l.where(func(id string) bool { return id == first[volumeTag(id)] || id == latest[volumeTag(id)] })
	samples, err := r.readEntries(ctx, l, ends, r.entry)
	if err != nil {
		return nil, err
	}
	unrelated, volumeOf := map[string]bool{}, map[string]string{}
	for _, e := range samples {
		tag, v := volumeTag(e.ID), e.Volume
		other := v.UUID != "" && v.Name != to.Name && !slices.Contains(to.Volumes, v.IdentityUUID())
		if earlier, seen := volumeOf[tag]; seen { // several volumes can share a tag
			other = other && unrelated[tag] && earlier == v.UUID
		}
		unrelated[tag], volumeOf[tag] = other, v.UUID
	}
	for _, volume := range to.Volumes {
		delete(unrelated, tagOf(volume))
	}
	c, err := r.readEntries(ctx, l, l.where(func(id string) bool { return !unrelated[volumeTag(id)] }), r.entry)
	return c.ordered(), err
}

// newest returns the backups that may have the newest data of their volumes at the time until, which may be zero.
// The time in an ID comes from a clock that may have been wrong, but the saves show in which order each schedule
// has written its backups (SAFETY §13.3).
func (l listing) newest(saves []Save, until time.Time) (ids []string) {
	savedIn := map[string]*Save{}
	for i := range saves {
		for _, id := range saves[i].Backups {
			savedIn[id] = &saves[i]
		}
	}
	type source struct{ tag, cluster, schedule string }
	lastSave, ofLastSave := map[source]uint64{}, map[source][]string{}
	unordered, latest := map[string][]string{}, map[string]string{}
	for _, id := range l.ids {
		at, tag, save := TimeOf(id), volumeTag(id), savedIn[id]
		switch {
		case !until.IsZero() && at.After(until):
			continue
		case !l.hasManifest(id) || at.Equal(until.Truncate(time.Second)): // the ID does not show whether the backup counts
			ids = append(ids, id)
			continue
		case save == nil:
			unordered[tag] = append(unordered[tag], id)
		default:
			switch key := (source{tag, save.Cluster, save.Schedule}); cmp.Compare(save.Sequence, lastSave[key]) {
			case 1:
				lastSave[key], ofLastSave[key] = save.Sequence, []string{id}
			case 0:
				ofLastSave[key] = append(ofLastSave[key], id)
			}
		}
		latest[tag] = id
	}
	for _, list := range unordered {
		n := min(len(list), unorderedWindow)
		ids = append(append(ids, list[:n]...), list[len(list)-n:]...)
	}
	for _, list := range ofLastSave {
		ids = append(ids, list...)
	}
	return slices.AppendSeq(ids, maps.Values(latest))
}

// irregularTags returns the volume tags for which the newest chains in c do not suffice.
func (s Selection) irregularTags(c Catalog) map[string]bool {
	irregular, first := map[string]bool{}, map[string]*Entry{}
	for i := range c {
		e, tag := &c[i], volumeTag(c[i].ID)
		if e.Incomplete {
			continue
		}
		first[tag] = cmp.Or(first[tag], e)
		if e.Damage != nil || e.Cluster != first[tag].Cluster || e.Volume.UUID != first[tag].Volume.UUID {
			irregular[tag] = true
		}
	}
	for _, volume := range s.Volumes {
		if e := first[tagOf(volume)]; e != nil && (e.Volume.UUID != volume || e.Cluster != s.Cluster) {
			irregular[tagOf(volume)] = true
		}
	}
	for _, id := range s.Complete {
		irregular[volumeTag(id)] = true
	}
	return irregular
}
