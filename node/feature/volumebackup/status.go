package volumebackup

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// stalledAfter is how long a job may keep failing before status reports it.
const stalledAfter = 15 * time.Second

// title describes what a job does.
func title(j api.BackupJob) string {
	switch j.Kind {
	case api.TaskBackup:
		return fmt.Sprintf("back up volume %s to %s", j.Volume, j.Repository)
	case api.TaskBackupVerify:
		return fmt.Sprintf("verify backup %s in %s", j.Backup, j.Repository)
	case api.TaskBackupRestore:
		return fmt.Sprintf("restore backup %s from %s as volume %s", j.Backup, j.Repository, j.Volume)
	}
	return "remove backups from " + j.Repository
}

// tasks returns either the finished or the unfinished jobs.
func (b *Backups) tasks(p status.View, finished bool) (out []api.Task) {
	s, _ := b.state() // problems reports the error
	for _, record := range s.Jobs {
		if record.State.Finished() != finished {
			continue
		}
		j := b.describe(s, record)
		t := api.Task{ID: string(j.Kind) + "/" + j.ID, Kind: j.Kind, State: j.State, Object: "cluster", Node: j.Node,
			What: title(j), Why: j.Why, Done: j.Done, Size: j.Size, Rate: j.Rate, Began: j.Began,
			Command: advice.Run("backup job show %s", j.ID), Stop: advice.Run("backup job stop %s", j.ID)}
		if v := p.Storage.Volumes[cmp.Or(record.Target, record.Subject)]; v != nil {
			t.Object, t.Name = "volume", v.Name
		}
		if finished {
			t.Ended, t.Rate, t.Stop = j.Ended, 0, ""
		} else if j.Rate > 0 {
			t.ETA = time.Duration(min((j.Size-j.Done)/j.Rate, 1<<30)) * time.Second
		}
		out = append(out, t)
	}
	return out
}

// problems reports nothing without quorum, because no advice would work then.
func (b *Backups) problems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	add := func(code api.ProblemCode, name, what, cause, action, command string) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: code, Kind: "backup", Name: name, What: what,
			Cause: cause, Action: action, Command: command})
	}
	s, err := b.state()
	if err != nil {
		add(api.ProblemBackupFailed, "", "no backup job can run", err.Error(), "upgrade clusterd on every node", "clusteradm node list")
	}
	for _, x := range s.Series {
		if v := p.Storage.Volumes[x.Volume]; v != nil && !v.IsReplaced() && x.Failure != "" {
			add(api.ProblemBackupFailed, x.Repository+"/"+v.Name,
				fmt.Sprintf("the last backup of volume %s to %s failed", v.Name, x.Repository), x.Failure,
				"fix the cause, then repeat the backup", advice.Run("backup create %s %s", x.Repository, v.Name))
		}
	}
	for _, d := range s.Damaged {
		out = append(out, damageProblem(*d))
	}
	out = append(out, s.headerProblems()...)
	for _, j := range s.unfinished() {
		a, _ := b.jobs.Status(j.ID)
		if a.Failure != nil && a.Waiting == "" && b.Clock.Wall().Sub(a.FailingSince) > stalledAfter {
			add(api.ProblemBackupStalled, j.ID, "the job to "+title(j.BackupJob)+" makes no progress", a.Failure.Message,
				"fix the cause, and the job continues automatically; or stop the job", advice.Run("backup job stop %s", j.ID))
		}
	}
	return slices.Concat(out, adviseRestores(p, s), unrecordedRestores(p.Storage))
}
