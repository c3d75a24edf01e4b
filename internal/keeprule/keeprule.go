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
	// Daily, Weekly and Monthly select the last item of that many days, ISO weeks and months. A period
	// without an item does not count.
	Daily, Weekly, Monthly int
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
	keepLast(r.Daily, func(t time.Time) string { return t.Format(time.DateOnly) })
	keepLast(r.Weekly, func(t time.Time) string { return fmt.Sprint(t.ISOWeek()) })
	keepLast(r.Monthly, func(t time.Time) string { return t.Format("2006-01") })
	return kept
}
