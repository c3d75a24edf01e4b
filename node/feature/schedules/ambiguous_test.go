package schedules

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// Release 0.3.0 passed the fields to the library as they were, so the library gives the times that must be kept.
func TestStoredCronExpressionsKeepTheirTimes(t *testing.T) {
	t.Parallel()
	for _, minute := range []string{"0", "*-5/20"} {
		for _, day := range []string{"*", "?", "1-7", "*/2", "*/1", "*/2,4", "4,*", "*-5", "25-5/2", "2/9"} {
			for _, weekday := range []string{"*", "sun", "*/7", "*/2", "1,*", "*/3,*", "fri-tue/2", "mon-sun/2", "0-6", "?/2"} {
				when := minute + " 3 " + day + " * " + weekday
				released, err := crontab.Parse(when)
				if err != nil {
					t.Fatal(err)
				}
				expression := unambiguous(when, false)
				if checkUnambiguous(expression) != nil || unambiguous(expression, false) != expression {
					t.Errorf("%q becomes %q, which a new schedule would not read in the same way", when, expression)
				}
				rec, at := &record{When: when, TimeZone: "UTC"}, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
				for range 60 {
					want := released.Next(at)
					if err := rec.plan(at); err != nil || !rec.Next.Equal(want) {
						t.Fatalf("%q after %v: got %v and %v, want %v", when, at, rec.Next, err, want)
					}
					at = want
				}
			}
		}
	}
	for when, want := range map[string]string{"every 1M": "every 1m", "every 1 2h": "every 12h", "daily at 1 2:30": "daily at12:30",
		"Every 6H": "Every 6H", "0 3 */2 * *": "0 3 */2 * *", "0 3 1-7 * */7": "0 3 1-7 * 0"} {
		if got := unambiguous(when, false); got != want {
			t.Errorf("%q becomes %q, want %q", when, got, want)
		}
	}
}

func TestOnlyAStoredScheduleMayBeAmbiguous(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	for _, when := range []string{"every 1M", "every 1h 30 M", "every 1 2h", "daily 1 2:30", "*-5 3 * * *", "0 3 1,* * mon",
		"0 3 * * fri-tue/2", "*/100 * * * *", strings.Repeat("1,", 200) + "1 * * * *"} {
		if _, err := r.add(ctx, admin, api.ScheduleCreate{Name: "new", When: when}); err == nil || api.AsError(err).Code != api.CodeUsage {
			t.Errorf("%q: got %v, want the code %s", when, err, api.CodeUsage)
		}
	}
	_, err := r.add(ctx, admin, api.ScheduleCreate{Name: "new", When: "0 0 3 * * *"})
	if err == nil || !strings.Contains(err.Error(), "five") {
		t.Errorf("a cron expression with seconds: got %v, want an error about the number of fields", err)
	}
	// A script that has added such a schedule to release 0.3.0 can still be repeated.
	for when, runsAs := range map[string]string{"every 1M": "every 1m", "0 3 1-7 * */7": "0 3 1-7 * 0"} {
		r.must(r.replace(ctx, "old", func(*record) (*record, error) {
			return &record{Job: "gated", Params: json.RawMessage("0"), When: when, TimeZone: "UTC"}, nil
		}))
		s, err := r.add(ctx, admin, api.ScheduleCreate{Name: "old", When: when})
		if err != nil || *s.Changed || s.When != when || s.RunsAs != runsAs || !strings.Contains(s.Warning, runsAs) {
			t.Errorf("%q: %+v, %v", when, s, err)
		}
	}
}

func TestOnlyTheTimesChangeDuringARun(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	edit := func(q api.ScheduleEdit) (api.Schedule, error) {
		return r.edit(ctx, admin, api.Named[api.ScheduleEdit]{Name: "s", Body: q})
	}
	r.must(r.runNow(ctx, admin, "s"))
	before := r.record()
	if _, err := edit(api.ScheduleEdit{TimeZone: new("Asia/Tokyo")}); err == nil || api.AsError(err).Code != api.CodeConflict {
		t.Errorf("a new time zone: got %v, want a conflict", err)
	}
	r.must(edit(api.ScheduleEdit{When: new("daily 13:00")}))
	if after := r.record(); after.Current != before.Current || after.Next.Hour() != 13 {
		t.Errorf("after the edit, the run is %q instead of %q, and the next one is at %v", after.Current, before.Current, after.Next)
	}
}
