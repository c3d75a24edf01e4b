package isns

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/isns"
)

// maxConflicts is the number of conflicting clients that status lists.
const maxConflicts = 5

// plainID matches the entity identifiers that are safe in a shell command and in a URL path.
var plainID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._:-]*$`)

// handle returns a second name under which `isns remove` finds an entity. Clients choose their
// identifiers, so an identifier may be impossible or dangerous to paste into a shell.
func handle(id string) string { return "@" + strings.TrimPrefix(entityKey(id), keyEntity) }

// findClient returns the registered entity with the given handle or identifier, or nil.
func findClient(db *isns.DB, name string) *isns.Entity {
	found := db.Entities[strings.ToLower(name)]
	for id, e := range db.Entities {
		if handle(id) == name {
			found = e
		}
	}
	if found == nil || found.Own() {
		return nil
	}
	return found
}

// conflictProblems returns a problem for each client that registered a target name or a portal of
// the cluster.
func conflictProblems(db *isns.DB) (out []api.Problem) {
	all := db.Conflicts()
	for _, c := range all[:min(len(all), maxConflicts)] {
		var parts []string
		for _, n := range c.Names {
			parts = append(parts, "target "+n)
		}
		for _, p := range c.Portals {
			parts = append(parts, "portal "+p.String())
		}
		if len(parts) > 3 {
			parts = append(parts[:3], fmt.Sprintf("%d more", len(parts)-3))
		}
		id := c.Entity.ID()
		argument := id
		if !plainID.MatchString(id) {
			argument = handle(id)
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded,
			Code: api.ProblemISNSClientConflict, Kind: "isns-client", Name: id,
			What: fmt.Sprintf("iSNS client %q at %s has registered a target name or portal of the cluster", id, c.Entity.From),
			Cause: "the client registered " + strings.Join(parts, ", ") +
				" before the cluster used it; hosts receive only the cluster's entries",
			Action:  "correct the configuration of that client, and remove its registration",
			Command: advice.Run("isns remove %s", argument)})
	}
	if more := len(all) - len(out); more > 0 {
		out[len(out)-1].Action += fmt.Sprintf("; %d more clients have such conflicts", more)
	}
	return out
}
