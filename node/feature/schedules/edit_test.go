package schedules

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestAnEditWarnsAboutAShorterHistory(t *testing.T) {
	t.Parallel()
	backups := func(when, keep string) *record {
		return &record{Job: api.JobBackup, When: when, TimeZone: "Europe/Berlin", Params: json.RawMessage(`{"keep":` + keep + `}`)}
	}
	for _, c := range []struct{ when, keep, want string }{
		{"hourly", "30", "30h instead of 30d"},
		{"0 3,15 * * *", "30", "15d instead of 30d"},
		{"hourly", "720", ""},
		{"daily 03:00", "30", ""},
		{"weekly", "30", ""},
	} {
		got := historyWarning(backups("daily", "30"), backups(c.when, c.keep), time.Date(2026, 3, 2, 1, 0, 0, 0, time.UTC))
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s with --keep %s: got the warning %q, want %q", c.when, c.keep, got, c.want)
		}
	}
}
