package schedules

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// overdueAfter is how late a run may be before status reports it.
const overdueAfter = 10 * time.Minute

const timeLayout = "2006-01-02 15:04 MST"

// problems reports failed and overdue runs. It reports nothing without quorum, because no advice
// would work then.
func (s *scheduler) problems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	all, err := readAll(s.Host)
	if err != nil {
		return []api.Problem{{Severity: api.HealthDegraded, Code: api.ProblemScheduleFailed, Kind: "schedule",
			What: "no schedule can run", Cause: err.Error(), Action: "upgrade clusterd on every node"}}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		rec := all[name]
		add := func(code api.ProblemCode, what, cause, action, verb string) {
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: code, Kind: "schedule", Name: name,
				What: what, Cause: cause, Action: action, Command: advice.Run("schedule %s %s", verb, name)})
		}
		if f := rec.Failure; f != nil {
			item := f.Items[0]
			cause, action := item.Name+": "+item.Detail, "fix the cause"
			if f.Failed > 1 {
				cause += fmt.Sprintf(" (and %d more; see %s)", f.Failed-1, advice.Run("schedule show %s", name))
			}
			if item.Next != "" {
				action += " (" + item.Next + ")"
			}
			add(api.ProblemScheduleFailed, fmt.Sprintf("the %s of schedule %s failed at %s", rec.Job, name,
				f.Ended.Format(timeLayout)), cause, action+", then run the schedule again", "run")
		}
		if s.Clock.Wall().Sub(rec.Next) <= overdueAfter {
			continue
		}
		what := fmt.Sprintf("the %s of schedule %s was due at %s, and has not started", rec.Job, name,
			rec.Next.Format(timeLayout))
		if rec.Current != "" {
			add(api.ProblemScheduleOverdue, what,
				"the previous run, which began at "+rec.Runs[0].Began.Format(timeLayout)+", is still in progress",
				"wait for that run or stop it; if runs always take this long, schedule them less often", "stop")
		} else if why := s.blocked[name]; why != "" { // otherwise the run is about to be made up
			add(api.ProblemScheduleOverdue, what, why, "fix the cause, then start the run", "run")
		}
	}
	return out
}
