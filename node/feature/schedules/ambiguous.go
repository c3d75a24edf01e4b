package schedules

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	cron "github.com/netresearch/go-cron"
)

// Release 0.3.0 has misread some expressions. A new schedule gets the meaning that such an expression has in
// cron, or is refused. A stored schedule keeps its times, because it is translated before it is parsed.

var (
	upperCaseM  = regexp.MustCompile(`\d\s*M`)
	splitNumber = regexp.MustCompile(`\d \d`)
	starRange   = regexp.MustCompile(`([*?])-[^,/]*`)
	laterStar   = regexp.MustCompile(`,[*?](/0*1)?(,|$)`)
	steppedDays = regexp.MustCompile(`(\w+)-(\w+)/`)
)

// checkUnambiguous returns an error if the parser would accept an expression, but might not read it as it was meant.
func checkUnambiguous(when string) error {
	words := wordsOf(when)
	switch {
	case len(words) == 0:
	case !isCron(words) && strings.IndexFunc(words[0], unicode.IsLetter) != 0: // parseWhen asks for five fields
	case words[0] == "every" && upperCaseM.MatchString(when):
		return errors.New("the unit M can mean months or minutes, so write monthly, or m for minutes")
	case !isCron(words) && splitNumber.MatchString(strings.Join(words, " ")):
		return errors.New("two numbers are separated only by a space")
	case !isCron(words):
	case slices.ContainsFunc(words, starRange.MatchString):
		return errors.New("a range cannot begin with *")
	case laterStar.MatchString(words[2]) || laterStar.MatchString(words[4]):
		return errors.New("a list of days cannot contain *")
	case stepsOverSunday(words[4]):
		return errors.New("a range of weekdays with a step cannot continue past Sunday, so list the days")
	}
	return nil
}

// stepsOverSunday reports whether a field has a range such as fri-tue/2, in which the cron library counts Sunday twice.
func stepsOverSunday(weekdays string) bool {
	number := func(day string) int {
		if n, err := strconv.Atoi(day); err == nil {
			return n
		}
		return slices.Index(strings.Fields("sun mon tue wed thu fri sat"), day)
	}
	return slices.ContainsFunc(steppedDays.FindAllStringSubmatch(weekdays, -1), func(m []string) bool {
		return number(m[1]) > number(m[2]) && number(m[2]) > 0
	})
}

// unambiguous returns an unambiguous expression for the times of a stored schedule. The arguments are the
// fields when and as_cron of its record.
func unambiguous(when string, asCron bool) string {
	words := wordsOf(when)
	ambiguous := checkUnambiguous(when) != nil
	switch {
	case asCron, !isCron(words) && !ambiguous:
		return when
	case !isCron(words):
		return words[0] + " " + strings.Join(words[1:], "")
	}
	parsed, err := crontab.Parse(strings.Join(words, " "))
	spec, ok := parsed.(*cron.SpecSchedule)
	if err != nil || !ok || !ambiguous && (!needsBothDays(words) || (spec.Dom|spec.Dow)&starBit != 0) {
		return when
	}
	for i := range words {
		words[i] = starRange.ReplaceAllString(words[i], "$1")
	}
	words[2], words[4] = listDays(words[2], spec.Dom), listDays(words[4], spec.Dow)
	return strings.Join(words, " ")
}

// starBit is the bit with which the cron library marks a field that matches every value because of a *.
const starBit = 1 << 63

// listDays returns a day field that has the days in bits, and that begins with * only if bits has starBit.
func listDays(field string, bits uint64) string {
	if bits&starBit != 0 {
		return "*"
	}
	if !strings.ContainsAny(field, "*?/") {
		return field
	}
	var days []string
	for day := range 32 {
		if bits&(1<<day) != 0 {
			days = append(days, strconv.Itoa(day))
		}
	}
	return strings.Join(days, ",")
}

// expression returns the expression that describes the times of a schedule's runs.
func (d Definition) expression() string { return unambiguous(d.When, d.AsCron) }

func (r *record) sameTimes(other *record) bool {
	return r.expression() == other.expression() && r.TimeZone == other.TimeZone
}

// sameSettings reports whether two records are equal in everything that a user chooses.
func (r *record) sameSettings(other *record) bool {
	return r.Job == other.Job && r.When == other.When && r.sameTimes(other) && bytes.Equal(r.Params, other.Params)
}

// setWhen validates and sets the times of rec, and plans its next run. If the text is that of old, which may be
// nil, it keeps the meaning that it has there.
func (s *scheduler) setWhen(rec *record, when string, old *record) (warning string, err error) {
	rec.When = strings.Join(strings.Fields(when), " ")
	repeated := old != nil && old.When == rec.When
	switch {
	case repeated:
		rec.AsCron = old.AsCron
	case len(rec.When) > maxWhen:
		return "", usage("invalid schedule %.80q: must have at most %d bytes", rec.When, maxWhen)
	default:
		if err := checkUnambiguous(rec.When); err != nil {
			return "", usage("ambiguous schedule %.80q: %v", rec.When, err)
		}
		rec.AsCron = unambiguous(rec.When, false) != rec.When
	}
	if err := rec.plan(s.Clock.Wall()); err != nil {
		return "", usage("%v", err)
	}
	switch {
	case rec.expression() != rec.When:
		warning = fmt.Sprintf("the schedule keeps the meaning that release 0.3.0 gave to %q, which is %q", rec.When, rec.expression())
	case rec.AsCron && !repeated:
		warning = "as in cron, a day must match both day fields, because one of them begins with *"
	}
	return warning, nil
}
