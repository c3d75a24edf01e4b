package volumebackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// checkHeader records in the result of a step what the step knows about the repository's header. The
// argument err is the error of repo.Open, and r is nil unless that has succeeded.
func (x *execution) checkHeader(ctx context.Context, r *repo.Repository, err error) {
	switch {
	case errors.Is(err, repo.ErrNoHeader):
		x.result.Header = &repo.HeaderCheck{Problem: err.Error()}
	case err == nil && (x.Kind == stepWrite || x.Kind == stepVerify):
		x.result.Header = r.RepairHeader(ctx)
	}
}

// recordHeader reports the repair of a header, and updates the known damage. After an error, the next
// backup or verification does that.
func (r *runner) recordHeader(ctx context.Context, check *repo.HeaderCheck) {
	if check == nil {
		return
	}
	name := r.current.Repository
	if check.Repaired != "" {
		r.Event("backup.header-repaired", fmt.Sprintf("the damaged object %s in backup repository %s was repaired from its copy",
			check.Repaired, name), map[string]any{"repository": name})
	}
	if check.Problem != "" {
		r.Log.Warn("backup repository header damaged", zap.String("repository", name), zap.String("problem", check.Problem))
	}
	if s, _ := r.state(); (s.DamagedHeaders[name] == "") == (check.Problem == "") {
		return
	}
	_ = r.commit(ctx, func(s *state, _ *job) {
		if s.DamagedHeaders == nil {
			s.DamagedHeaders = map[string]string{}
		}
		s.DamagedHeaders[name] = check.Problem
		if check.Problem == "" {
			delete(s.DamagedHeaders, name)
		}
	})
}

func (s *state) headerProblems() (out []api.Problem) {
	for _, name := range slices.Sorted(maps.Keys(s.DamagedHeaders)) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemBackupDamaged, Kind: "backup", Name: name,
			What:  "the header of backup repository " + name + " is damaged, and no backup can be read without an intact copy of it",
			Cause: s.DamagedHeaders[name],
			Action: "replace the object with an intact copy of blockhouse-repository, or let the cluster write it; " +
				"then verify or create any backup",
			Command: advice.Run("backup list %s", name)})
	}
	return out
}
