package schedules

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // any node can become the leader, even one without the tzdata package
	"unicode"

	cron "github.com/netresearch/go-cron"

	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
)

const (
	// minInterval is the shortest interval of the form "every DURATION".
	minInterval = 10 * time.Second
	maxWhen     = 256 // bytes
	whenForms   = `hourly, daily, weekly, monthly, yearly, "daily 02:30", "sunday 03:00", "every 6h", ` +
		`or a cron expression such as "30 2 * * 1-5"`
)

// crontab parses the five fields of crontab(5). A day matches if either its day of the month or its day of
// the week does, unless one of these fields is *.
var crontab = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom)

// parseWhen returns the function that yields the first scheduled time after its argument, or the
// zero time if there is none.
func parseWhen(when, zone string) (func(time.Time) time.Time, error) {
	location, err := time.LoadLocation(zone)
	if err != nil || zone == "Local" || zone == "localtime" { // the local zone can differ between nodes
		return nil, fmt.Errorf("invalid time zone %.80q: must be UTC or an IANA name such as Europe/Berlin", zone)
	}
	words := wordsOf(when)
	if len(words) == 0 || strings.Contains(when, "=") { // TZ= would override the zone
		return nil, fmt.Errorf("invalid schedule %.80q: must be %s", when, whenForms)
	}
	if words[0] == "every" {
		text := strings.Join(words[1:], "")
		interval, ok := parseReleasedInterval(text)
		if !ok {
			interval, err = quantity.Duration(text)
		}
		if err != nil {
			return nil, fmt.Errorf(`invalid schedule %.80q: "every" needs a number with the unit s, m, h, d or w, such as 6h`, when)
		}
		if interval < minInterval {
			return nil, fmt.Errorf("invalid schedule %.80q: the interval must be at least %v", when, minInterval)
		}
		return func(t time.Time) time.Time { return t.Truncate(interval).Add(interval) }, nil
	}

	var schedule cron.Schedule
	fields, err := cronFields(words)
	if err == nil {
		schedule, err = crontab.Parse(strings.Join(fields, " "))
	}
	if err != nil {
		return nil, fmt.Errorf("invalid schedule %.80q (%w): must be %s", when, err, whenForms)
	}
	if spec, ok := schedule.(*cron.SpecSchedule); ok && needsBothDays(fields) {
		spec.DowOrDom = false
	}
	everyHour := strings.HasPrefix(fields[1], "*")
	return func(t time.Time) time.Time {
		t = schedule.Next(t.In(location))
		for !everyHour && !t.IsZero() && repeatedTime(t) {
			t = schedule.Next(t)
		}
		return t
	}, nil
}

// wordsOf splits an expression into lower-case words, and removes the @ of a form such as @daily.
func wordsOf(when string) []string {
	words := strings.Fields(strings.ToLower(when))
	if len(words) > 0 {
		words[0] = strings.TrimPrefix(words[0], "@")
	}
	return words
}

// isCron reports whether the words are the fields of a cron expression. Each plain form begins with a letter.
func isCron(words []string) bool {
	return len(words) == 5 && strings.IndexFunc(words[0], unicode.IsLetter) != 0
}

// needsBothDays reports whether cron requires a day to match both day fields, as in "0 3 1-7 * */7".
func needsBothDays(fields []string) bool {
	return strings.HasPrefix(fields[2], "*") || strings.HasPrefix(fields[4], "*")
}

// withoutFullSteps replaces a step that spans its whole field, such as */24 for the hours, with the one value
// that it matches. The cron library refuses such a step, and also a longer one, which never means what it says.
func withoutFullSteps(fields []string) []string {
	fields = slices.Clone(fields)
	for i, full := range map[int][2]string{0: {"*/60", "0"}, 1: {"*/24", "0"}, 3: {"*/12", "1"}} {
		if fields[i] == full[0] {
			fields[i] = full[1]
		}
	}
	return fields
}

// parseReleasedInterval parses the intervals that release 0.3.0 accepts: a duration in Go's format, which
// may start with a number of days.
func parseReleasedInterval(text string) (interval time.Duration, ok bool) {
	number, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		interval, err := time.ParseDuration(text)
		return interval, err == nil
	}
	days, daysErr := strconv.ParseUint(number, 10, 16)
	more, moreErr := time.ParseDuration(cmp.Or(rest, "0"))
	interval = time.Duration(days)*24*time.Hour + more
	return interval, daysErr == nil && moreErr == nil && more >= 0 && interval >= 0
}

// parseTimeOfDay parses a time such as 15:30, 3pm or 3:30pm.
func parseTimeOfDay(text string) (time.Time, error) {
	for _, layout := range []string{"15:04", "3pm", "3:04pm"} {
		if at, err := time.Parse(layout, text); err == nil {
			return at, nil
		}
	}
	return time.Time{}, errors.New("the time of day must be 00:00 to 23:59, or have the form 3am or 3:30pm")
}

// cronFields converts a plain form such as "daily at 02:30" to the fields of a cron expression. It
// takes other words for such fields.
func cronFields(words []string) ([]string, error) {
	if fields := map[string]string{"hourly": "0 * * * *", "midnight": "0 0 * * *"}[words[0]]; fields != "" && len(words) == 1 {
		return strings.Fields(fields), nil
	}
	days := map[string]string{"daily": "* * *", "weekly": "* * 0", "monthly": "1 * *", "yearly": "1 1 *",
		"annually": "1 1 *"}[words[0]]
	for day := time.Sunday; day <= time.Saturday; day++ {
		if name := strings.ToLower(day.String()); words[0] == name || words[0] == name[:3] {
			days = fmt.Sprintf("* * %d", int(day))
		}
	}
	if days == "" {
		if len(words) != 5 {
			return nil, errors.New("it is neither a plain form nor five cron fields")
		}
		return withoutFullSteps(words), nil
	}
	var at time.Time
	if len(words) > 1 {
		var err error
		if at, err = parseTimeOfDay(strings.TrimPrefix(strings.Join(words[1:], ""), "at")); err != nil {
			return nil, err
		}
	}
	return strings.Fields(fmt.Sprintf("%d %d %s", at.Minute(), at.Hour(), days)), nil
}

// repeatedTime reports whether the clocks of t's time zone show its time for the second time, because
// they were set back. The cron library leaves this check to the code that runs the jobs.
func repeatedTime(t time.Time) bool {
	change, _ := t.ZoneBounds()
	if change.IsZero() {
		return false
	}
	_, before := change.Add(-time.Second).Zone()
	_, after := t.Zone()
	return t.Sub(change) < time.Duration(before-after)*time.Second
}
