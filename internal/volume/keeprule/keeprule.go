// Package keeprule selects the snapshots or backups that a schedule keeps.
package keeprule

import (
	"fmt"
	"slices"
	"time"
)

// Rules holds the numbers of items to keep. An item is kept if any rule selects it.
type Rules struct {
	// Newest selects the most recent items.
	Newest int
	// The other rules select the last item of that many hours, days, ISO weeks, months and years. A period
	// without an item does not count.
	Hourly, Daily, Weekly, Monthly, Yearly int
}

// Counts returns the number of each rule.
func (r Rules) Counts() []int {
	return []int{r.Newest, r.Hourly, r.Daily, r.Weekly, r.Monthly, r.Yearly}
}

// Total returns the largest number of items that the rules can select.
func (r Rules) Total() int { return r.Newest + r.Hourly + r.Daily + r.Weekly + r.Monthly + r.Yearly }

// Covers reports whether no rule of r has a lower number than that of other, so that r selects every item that
// other selects.
func (r Rules) Covers(other Rules) bool {
	return slices.EqualFunc(r.Counts(), other.Counts(), func(a, b int) bool { return a >= b })
}

// Kept returns the items that the rules select. The list is in the order in which the items were
// created. The times of the items only assign them to periods, so a wrong clock cannot reorder them.
func Kept[T comparable](list []T, r Rules, zone *time.Location, timeOf func(T) time.Time) map[T]bool {
	kept := map[T]bool{}
	for _, item := range list[max(0, len(list)-r.Newest):] {
		kept[item] = true
	}
	keepLast := func(count int, period func(time.Time) string) {
		seen := map[string]bool{}
		for _, item := range slices.Backward(list) {
			if key := period(timeOf(item).In(zone)); !seen[key] && len(seen) < count {
				seen[key], kept[item] = true, true
			}
		}
	}
	keepLast(r.Hourly, func(t time.Time) string { return t.Format("2006-01-02 15 -0700") })
	keepLast(r.Daily, func(t time.Time) string { return t.Format(time.DateOnly) })
	keepLast(r.Weekly, func(t time.Time) string { return fmt.Sprint(t.ISOWeek()) })
	keepLast(r.Monthly, func(t time.Time) string { return t.Format("2006-01") })
	keepLast(r.Yearly, func(t time.Time) string { return t.Format("2006") })
	return kept
}
