package schedules

import (
	"testing"
	"time"
)

func TestScheduledTimes(t *testing.T) {
	t.Parallel()
	const monday = "2026-03-02T10:20:00Z"
	for _, c := range []struct{ when, zone, from, want string }{
		{"hourly", "UTC", monday, "03-02T11:00 03-02T12:00"},
		{"@daily", "UTC", monday, "03-03T00:00 03-04T00:00"},
		{" Daily  at 2:30", "Asia/Kolkata", monday, "03-02T21:00 03-03T21:00"},
		{"weekly", "UTC", monday, "03-08T00:00 03-15T00:00"},
		{"sat 22:00", "UTC", monday, "03-07T22:00 03-14T22:00"},
		{"monthly 03:00", "UTC", monday, "04-01T03:00 05-01T03:00"},
		{"every 6h", "Europe/Berlin", monday, "03-02T12:00 03-02T18:00"},
		{"every 1w", "UTC", monday, "03-09T00:00 03-16T00:00"},
		{"every 1d", "UTC", monday, "03-03T00:00 03-04T00:00"},
		{"every 1d 12h", "UTC", "2026-03-02T00:00:00Z", "03-03T00:00 03-04T12:00"},
		{"Sun 3am", "UTC", monday, "03-08T03:00 03-15T03:00"},
		{"daily at 12:30 AM", "UTC", monday, "03-03T00:30 03-04T00:30"},
		{"daily 2pm", "UTC", monday, "03-02T14:00 03-03T14:00"},
		{"0 1 * * 7", "UTC", monday, "03-08T01:00 03-15T01:00"},
		{"0 0 4 * fri", "UTC", monday, "03-04T00:00 03-06T00:00"},   // either day matches, as in cron
		{"0 3 1-7 * */7", "UTC", monday, "04-05T03:00 05-03T03:00"}, // both days match after a *, as in cron
		{"0 3 */2 * mon", "UTC", monday, "03-09T03:00 03-23T03:00"},
		{"@midnight", "UTC", monday, "03-03T00:00 03-04T00:00"},
		{"@yearly", "UTC", monday, "01-01T00:00 01-01T00:00"},
		{"annually 3am", "UTC", monday, "01-01T03:00 01-01T03:00"},
		{"*/60 */24 * * *", "UTC", monday, "03-03T00:00 03-04T00:00"},
		// Berlin skips 02:30 on March 29, and has it twice on October 25.
		{"daily 02:30", "Europe/Berlin", "2026-03-28T12:00:00Z", "03-29T01:30 03-30T00:30"},
		{"daily 02:30", "Europe/Berlin", "2026-10-24T12:00:00Z", "10-25T00:30 10-26T01:30"},
		{"hourly", "Europe/Berlin", "2026-10-24T23:30:00Z", "10-25T00:00 10-25T01:00"},
	} {
		next, err := parseWhen(c.when, c.zone)
		from, bad := time.Parse(time.RFC3339, c.from)
		if err != nil || bad != nil {
			t.Errorf("%q: %v, %v", c.when, err, bad)
			continue
		}
		first := next(from)
		if got := first.UTC().Format("01-02T15:04") + " " + next(first).UTC().Format("01-02T15:04"); got != c.want {
			t.Errorf("%q in %s: runs at %s, want %s", c.when, c.zone, got, c.want)
		}
	}
}

func TestInvalidTimesAreRefused(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"", "@", "nightly", "daily 24:00", "daily 14pm", "hourly 02:00", "every", "every 1s",
		"every 0d", "every d", "every 1d-1h", "every 213504d", "daily 3",
		"every -1h", "* * * *", "* * * * * *", "60 * * * *", "*/0 * * * *", "0 0 30 2 *", "TZ=UTC 0 0 * *", "midnight 3am", "0 */25 * * *"} {
		if err := (&record{When: when, TimeZone: "UTC"}).plan(time.Unix(0, 0)); err == nil {
			t.Errorf("%q was accepted", when)
		}
	}
	for _, zone := range []string{"Local", "Berlin", "../etc/passwd"} {
		if _, err := parseWhen("daily", zone); err == nil {
			t.Errorf("the time zone %q was accepted", zone)
		}
	}
}
