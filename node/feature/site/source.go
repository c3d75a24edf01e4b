package site

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// plan returns the record and the actions for a request. If a recovery is running, it returns only its record.
func (r *recoverer) plan(ctx context.Context, q api.SiteRecover) (record, map[string]action, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.TimeoutOf(ctx))
	defer cancel()
	if err := r.Current(ctx); err != nil {
		return record{}, nil, err
	}
	earlier, err := stored.Get(r.Host)
	if err != nil {
		return record{}, nil, err
	}
	if earlier.Run != "" && slices.Contains([]string{"", earlier.Cluster, earlier.ClusterUUID}, q.Cluster) {
		return earlier, nil, nil
	}
	key := q
	key.Plan = ""
	src, err := r.reads.Do(ctx, r.Context, r.Host, corejob.Read[*source]{Key: digestOf(key, earlier), Subject: "repository " + q.Repository,
		Run: func(ctx context.Context, progressed func()) (*source, error) {
			src, err := r.readSave(ctx, q, &earlier)
			if err != nil {
				return nil, err
			}
			progressed()
			return src, r.readCatalog(ctx, q, &earlier, src, progressed)
		}})
	if err != nil {
		return record{}, nil, err
	}
	p := r.planner(ctx, q, &earlier, src)
	err = p.build()
	return p.record, p.actions, err
}

// source is what a plan needs from repositories.
type source struct {
	saved    *clustersave.Configuration
	savedIn  string
	lastSave uint64
	warnings []string
	catalog  repo.Catalog
}

func (r *recoverer) planner(ctx context.Context, q api.SiteRecover, earlier *record, src *source) *planner {
	p := newPlanner(q, readState(src.saved.State), readState(r.Cluster()), earlier)
	p.key, p.catalog, p.Saved, p.SavedIn, p.Warnings = src.saved.Sealing, src.catalog, src.saved.Saved, src.savedIn, slices.Clone(src.warnings)
	p.now, p.LastSave, p.replicas = r.Clock.Wall(), src.lastSave, r.volumes.LostVolumes(ctx)
	return p
}

// readCatalog reads the backups that a plan needs into src. Those are the newest chains, unless the plan has to
// search for an earlier moment of some volumes.
func (r *recoverer) readCatalog(ctx context.Context, q api.SiteRecover, earlier *record, src *source, progressed func()) error {
	lost := readState(src.saved.State)
	selected := repo.Selection{Cluster: lost.members.UUID, Until: q.At}
	for id, v := range lost.storage.Volumes {
		if isLive(v) {
			selected.Volumes = append(selected.Volumes, id, v.IdentityUUID())
		}
	}
	for _, x := range earlier.Items {
		if x.Backup != "" {
			selected.Backups = append(selected.Backups, x.Backup, x.Newest)
		}
	}
	for {
		c, err := r.backups.Catalog(ctx, q.Repository, selected, progressed)
		if err != nil {
			return err
		}
		src.catalog = slices.DeleteFunc(c, func(e repo.Entry) bool { return !q.At.IsZero() && e.Time.After(q.At) })
		p := r.planner(ctx, q, earlier, src)
		if err := p.build(); err != nil {
			return err
		}
		more := slices.DeleteFunc(p.searched, func(id string) bool { return slices.Contains(selected.Complete, id) })
		if len(more) == 0 {
			return nil
		}
		selected.Complete = append(selected.Complete, more...)
	}
}

// readSave returns a source with the saved configuration that a request means.
func (r *recoverer) readSave(ctx context.Context, q api.SiteRecover, earlier *record) (*source, error) {
	saves, err := r.backups.ListSaves(ctx, q.Repository)
	if err != nil {
		return nil, err
	}
	saves = slices.DeleteFunc(saves, func(s repo.Save) bool { return s.Cluster == r.Self().Cluster })
	saves, err = selectCluster(saves, q, earlier.ClusterUUID)
	if err != nil {
		return nil, err
	}
	if earlier.exists() && saves[0].Cluster != earlier.ClusterUUID {
		return nil, api.Errorf(api.CodeRefused, "clusteradm site forget",
			"this cluster already has the record of a recovery of cluster %s (%s)", earlier.Cluster, earlier.ClusterUUID)
	}
	lastSave := saves[len(saves)-1].Sequence
	if saves, err = savesUntil(saves, q.At); err != nil {
		return nil, err
	}
	saved, warnings, err := r.newestSave(ctx, q.Repository, saves)
	if err != nil {
		return nil, err
	}
	savedIn := q.Repository
	if q.At.IsZero() && earlier.SavedIn != "" && earlier.SavedIn != savedIn && earlier.Saved.After(saved.Saved) {
		switch newer, more, err := r.earlierSave(ctx, earlier); {
		case err == nil:
			saved, savedIn = newer, earlier.SavedIn
			warnings = append(more, "the plan keeps the newer configuration from repository "+savedIn)
		case corejob.IsRefusal(err):
			warnings = append(warnings, fmt.Sprintf("the plan replaces the configuration of %s with an older one: %s",
				when(earlier.Saved), httpapi.Error(err).Message))
		default:
			return nil, err
		}
	}
	return &source{saved: saved, savedIn: savedIn, lastSave: lastSave, warnings: warnings}, nil
}

// savesUntil returns the saves that are known to be no newer than at, which may be zero. The result is not empty.
func savesUntil(saves []repo.Save, at time.Time) ([]repo.Save, error) {
	oldest := saves[0].Time
	saves = slices.DeleteFunc(saves, func(s repo.Save) bool { return !at.IsZero() && (s.Time.IsZero() || s.Time.After(at)) })
	if len(saves) == 0 {
		return nil, api.Errorf(api.CodeNotFound, "repeat the command with a later --at",
			"the repository has no saved configuration from %s or earlier; its oldest is from %s", when(at), when(oldest))
	}
	return saves, nil
}

// saveCheckTime limits the access to the repository during a confirmation.
const saveCheckTime = 10 * time.Second

// refuseOutdated returns an error before the first confirmation if the original cluster has continued to run since
// the plan. A repository that does not respond must not keep the recovered site from starting.
func (r *recoverer) refuseOutdated(ctx context.Context) error {
	rec, err := stored.Get(r.Host)
	if err != nil || !rec.exists() || rec.InUse || rec.Run != "" {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, saveCheckTime)
	defer cancel()
	saves, _ := r.backups.ListSaves(ctx, rec.Repository)
	if !slices.ContainsFunc(saves, func(s repo.Save) bool { return s.Cluster == rec.ClusterUUID && s.Sequence > rec.LastSave }) {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("cluster recover %s", rec.Repository)+", with the same options as before",
		"cluster %s has written to repository %s since this recovery, so it may still be running, and the recovered data may be outdated",
		rec.Cluster, rec.Repository)
}

// earlierSave is like newestSave for the repository whose configuration an earlier run has used.
func (r *recoverer) earlierSave(ctx context.Context, earlier *record) (*clustersave.Configuration, []string, error) {
	saves, err := r.backups.ListSaves(ctx, earlier.SavedIn)
	if err == nil {
		saves, err = selectCluster(saves, api.SiteRecover{Repository: earlier.SavedIn}, earlier.ClusterUUID)
	}
	if err != nil {
		return nil, nil, err
	}
	return r.newestSave(ctx, earlier.SavedIn, saves)
}

// selectCluster returns the saves of the cluster that a request means. earlier is the UUID of the cluster
// of an earlier recovery, or empty. The result is not empty.
func selectCluster(saves []repo.Save, q api.SiteRecover, earlier string) ([]repo.Save, error) {
	newest := map[string]repo.Save{} // by UUID, among the saves whose description is readable
	for _, s := range saves {
		if _, known := newest[s.Cluster]; !known || s.Damage == "" {
			newest[s.Cluster] = s
		}
	}
	var all, matching []string
	for id, s := range sorted(newest) {
		all = append(all, fmt.Sprintf("%s (%s, saved %s)", id, cmp.Or(s.ClusterName, "name unknown"), when(s.Time)))
		if wanted := cmp.Or(q.Cluster, earlier); wanted == "" || wanted == id || wanted == s.ClusterName {
			matching = append(matching, id)
		}
	}
	const choose = "repeat the command with --cluster and one of these UUIDs"
	switch {
	case len(all) == 0:
		return nil, api.Errorf(api.CodeNotFound, advice.Run("backup list %s", q.Repository)+", and restore the volumes one by one",
			"repository %s has no saved configuration of another cluster; only scheduled backups to an encrypted repository store one",
			q.Repository)
	case len(matching) == 0:
		return nil, api.Errorf(api.CodeNotFound, choose, "cluster %.80q not found in repository %s, which has these clusters: %s",
			cmp.Or(q.Cluster, earlier), q.Repository, strings.Join(all, ", "))
	case len(matching) > 1:
		return nil, api.Errorf(api.CodeUsage, choose, "repository %s has several clusters: %s", q.Repository, strings.Join(all, ", "))
	}
	return slices.DeleteFunc(saves, func(s repo.Save) bool { return s.Cluster != matching[0] }), nil
}

// newestSave returns the newest of a cluster's saves that can be read, and a warning for each newer one. A
// temporary error does not select an older save.
func (r *recoverer) newestSave(ctx context.Context, repository string,
	saves []repo.Save) (saved *clustersave.Configuration, warnings []string, err error) {
	for _, s := range slices.Backward(saves) {
		saved, err = r.backups.FetchSave(ctx, repository, s.ID)
		if !corejob.IsRefusal(err) {
			return saved, warnings, err
		}
		warnings = append(warnings, fmt.Sprintf("the plan uses an older configuration, because save %s cannot be read: %s",
			s.ID, httpapi.Error(err).Message))
	}
	return nil, nil, api.Errorf(api.CodeRefused, advice.Run("backup list %s", repository)+", and restore the volumes one by one",
		"no saved configuration of cluster %s can be read: %s", saves[0].Cluster, httpapi.Error(err).Message)
}
