package resource

import (
	"cmp"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Interval is the default time between two checks of a service.
const Interval = 10 * time.Second

// IntervalOf returns the time between two checks of a service.
func IntervalOf(s *service.Spec) time.Duration { return cmp.Or(s.Interval, Interval) }

// timeout returns the configured timeout of an action ("start", "stop" or a check), or fallback.
func (r placed) timeout(action string, fallback time.Duration) time.Duration {
	switch action {
	case "start":
		return cmp.Or(r.Timeouts.Start, fallback)
	case "stop":
		return cmp.Or(r.Timeouts.Stop, fallback)
	}
	return cmp.Or(r.Timeouts.Check, fallback)
}

// longestDefaultStop is assumed for a resource without a configured stop timeout. Only the node
// that runs an agent knows the timeout in its metadata.
const longestDefaultStop = 15 * time.Minute

// StopTime returns how long to wait for a service whose node may be lost. A database that makes progress can take
// longer to stop.
func StopTime(s *service.Spec) (sum time.Duration) {
	for _, r := range ordered(s.Resources, "") {
		fallback := longestDefaultStop
		if r.Type == "script" || r.Type == "ip" || r.Type == "fs" || r.Type == "volume" {
			fallback = actionTime
		}
		sum += r.timeout("stop", fallback)
	}
	return sum
}

// LongestStop returns the longest stop timeout that is configured for a resource of a service, or 0.
func LongestStop(s *service.Spec) (longest time.Duration) {
	for _, r := range ordered(s.Resources, "") {
		longest = max(longest, r.Timeouts.Stop)
	}
	return longest
}
