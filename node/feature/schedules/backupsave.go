package schedules

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
)

// savedClusterItem names the result of a run whose save has failed. No volume can have this name.
const savedClusterItem = "saved cluster"

// savingBackupJob is a backupJob that also stores the saved cluster in an encrypted repository. The save
// follows the backups, so it describes every volume of the run, and its failure does not affect them.
type savingBackupJob struct {
	*backupJob
	cluster *clustersave.Backups
}

func (j savingBackupJob) prepare(ctx context.Context, q api.ScheduleJob) (any, string, error) {
	if q.Backup.NoSave && j.cluster.Format() < clusterformat.Recovery { // an older leader would store the save
		return nil, "", api.Errorf(api.CodeRefused, "clusteradm upgrade run", "a schedule without saves needs cluster format %d",
			clusterformat.Recovery)
	}
	params, warning, err := j.backupJob.prepare(ctx, q)
	if why := j.backups.WhyNoSaves(q.Backup.Repository); why != "" && !q.Backup.NoSave {
		warning = advice.JoinWarnings(warning, "the runs do not store the cluster's configuration with the volumes, because "+why)
	}
	return params, warning, err
}

func (j savingBackupJob) run(ctx context.Context, r *run) error {
	var p api.BackupSchedule
	if err := json.Unmarshal(r.params, &p); err != nil {
		return fmt.Errorf("read the parameters of schedule %s: %w", r.schedule, err)
	}
	// After a refusal, the run is not attempted again, so this is its only chance to save.
	volumesErr := j.backupJob.run(ctx, r)
	if volumesErr != nil && !corejob.IsRefusal(volumesErr) || p.NoSave || j.backups.WhyNoSaves(p.Repository) != "" {
		return volumesErr
	}
	saveErr := j.backups.StoreSave(ctx, j.cluster, p.Repository, r.schedule, r.id)
	if saveErr == nil {
		return volumesErr
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	_, err := r.commit(ctx, func(rec *record) error {
		// A previous leader may have recorded the failure already.
		if !slices.ContainsFunc(rec.Runs[0].Items, func(x api.RunItem) bool { return x.Name == savedClusterItem }) {
			addItem(&rec.Runs[0], failedItem(savedClusterItem, saveErr))
		}
		return nil
	})
	if err != nil {
		return err
	}
	return volumesErr
}
