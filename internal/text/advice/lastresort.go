package advice

import (
	"slices"
	"strings"
)

// A last resort deletes or overwrites data, gives up a node, cuts off a host or overrides a safety
// rule. The rule depends only on the command, so it also holds for problems that are added later.
var (
	// lastResorts has the commands that are always a last resort.
	lastResorts = []string{"account delete", "acl remove", "backup remove", "cluster force-quorum", "cluster recover", "fence run",
		"fence_manual", "fs remove", "fs resume", "isns disable", "lun delete", "node remove", "node replace", "portal rm",
		"portal takeover", "service release", "share remove", "snapshot release", "snapshot remove", "target delete",
		"volume accept", "volume delete", "volume discard", "volume force-promote", "volume min-in-sync",
		"volume replica remove"}

	// overrides has the flags that make any command a last resort.
	overrides = []string{"abort", "force", "give-up", "in-place", "no-probe", "without"}

	// lastResortFlags has the flags that make one command a last resort.
	lastResortFlags = map[string][]string{
		"disk detach":   {"host"},
		"init":          {"restore"},
		"lun create":    {"shared"},
		"volume verify": {"from", "accept"},
	}
)

func (a *Action) isLastResort() bool {
	given := func(flag string) bool {
		_, ok := a.Flags[flag]
		return ok
	}
	switch {
	case given("help"):
		return false
	case a.Name == "snapshot rollback" && !given("resume"),
		a.Name == "volume recover" && given("from") && !given("as"),
		a.Name == "target address" && slices.Contains(a.Args, "none"),
		a.Name == "service edit" && strings.HasPrefix(a.Flags["set"], "nas:accept_"):
		return true
	}
	return slices.Contains(lastResorts, a.Name) ||
		slices.ContainsFunc(slices.Concat(overrides, lastResortFlags[a.Name]), given)
}

// IsLastResort reports whether advice begins with a command that is a last resort. Unlike
// Action.LastResort, it also works for a command that repeats a flag.
func IsLastResort(text string) bool {
	a, _ := parse(text)
	return a.isLastResort()
}
