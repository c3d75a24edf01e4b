package schedules

import (
	"encoding/json"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
)

// checkPeriods validates the hourly to yearly rules of a schedule of backups.
func checkPeriods(p api.BackupSchedule) error {
	if counts := periodsOf(p); slices.Min(counts) < 0 || slices.Max(counts) > maxKeptBackups {
		return usage("invalid number of hours, days, weeks, months or years: must be 0 to %d", maxKeptBackups)
	}
	return nil
}

func periodsOf(p api.BackupSchedule) []int {
	return []int{p.KeepHourly, p.KeepDaily, p.KeepWeekly, p.KeepMonthly, p.KeepYearly}
}

func hasPeriods(p api.BackupSchedule) bool { return slices.Max(periodsOf(p)) > 0 }

// policyOf returns the settings that the backups of a schedule in the given time zone carry.
func policyOf(schedule, zone string, p api.BackupSchedule) volumebackup.Policy {
	policy := volumebackup.Policy{Schedule: schedule, Keep: p.Keep, FullEvery: p.FullEvery,
		KeepDaily: p.KeepDaily, KeepWeekly: p.KeepWeekly, KeepMonthly: p.KeepMonthly,
		KeepHourly: p.KeepHourly, KeepYearly: p.KeepYearly}
	if hasPeriods(p) {
		policy.TimeZone = zone
	}
	return policy
}

// waitingBackups returns the orders for the backups that the last run of each schedule could not remove.
func (s *scheduler) waitingBackups(view status.View, backups *volumebackup.Backups) (out []erasure.Order) {
	all, _ := readAll(s.Host) // no schedule runs after an error
	for name, rec := range all {
		var p api.BackupSchedule
		if rec.Job == api.JobBackup && json.Unmarshal(rec.Params, &p) == nil {
			out = append(out, backups.Waiting(view, p.Repository, policyOf(name, rec.TimeZone, p))...)
		}
	}
	return out
}
