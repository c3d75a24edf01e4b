package schedules

import (
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
)

// checkPeriods validates the daily, weekly and monthly rules of a schedule of backups.
func (j *backupJob) checkPeriods(p api.BackupSchedule) error {
	switch {
	case min(p.KeepDaily, p.KeepWeekly, p.KeepMonthly) < 0 || max(p.KeepDaily, p.KeepWeekly, p.KeepMonthly) > maxKeptBackups:
		return usage("invalid number of days, weeks or months: must be 0 to %d", maxKeptBackups)
	case !hasPeriods(p):
		return nil
	}
	return localnode.RequireFormat(j.Format(), volumebackup.FormatWithRetention, "daily, weekly and monthly backups")
}

func hasPeriods(p api.BackupSchedule) bool { return p.KeepDaily+p.KeepWeekly+p.KeepMonthly > 0 }

// policyOf returns the settings that the backups of a schedule in the given time zone carry.
func policyOf(schedule, zone string, p api.BackupSchedule) volumebackup.Policy {
	policy := volumebackup.Policy{Schedule: schedule, Keep: p.Keep, FullEvery: p.FullEvery,
		KeepDaily: p.KeepDaily, KeepWeekly: p.KeepWeekly, KeepMonthly: p.KeepMonthly}
	if hasPeriods(p) {
		policy.TimeZone = zone
	}
	return policy
}

// waitingBackups returns the orders for the backups that the last run of each schedule could not remove.
func (s *scheduler) waitingBackups(view status.View, backups *volumebackup.Backups) (out []erasure.Order) {
	all, _ := stored.Get(s.Host) // no schedule runs after an error
	for name, rec := range all {
		var p api.BackupSchedule
		if rec.Job == api.JobBackup && json.Unmarshal(rec.Params, &p) == nil {
			out = append(out, backups.Waiting(view, p.Repository, policyOf(name, rec.TimeZone, p))...)
		}
	}
	return out
}
