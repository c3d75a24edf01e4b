package nasconf

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"strings"
)

// FirstChosenID is the lowest user or group ID that a cluster chooses. It is above the IDs that the
// local users of NFS clients usually have.
const FirstChosenID = 20000

// Owners records whose files a volume has. It is stored on the volume, so every snapshot, clone and
// backup has it. It has no password hashes.
type Owners struct {
	// Users and Groups are the accounts with which the volume was last served.
	Users  map[string]User  `json:"users,omitempty"`
	Groups map[string]Group `json:"groups,omitempty"`
	// Shares has the last settings of each share, including removed shares, whose files remain.
	Shares map[string]Share `json:"shares,omitempty"`
	// UIDs and GIDs have the last name of each ID, including the IDs of removed accounts. The name is
	// empty for an ID that was found on a volume without a record.
	UIDs map[uint32]string `json:"uids,omitempty"`
	GIDs map[uint32]string `json:"gids,omitempty"`
	// LastID is the ID above which a cluster may choose.
	LastID uint32 `json:"last_id,omitempty"`
}

// With returns the record of a volume that is now served with c.
func (o Owners) With(c *Config) Owners {
	o.Users, o.Groups, o.LastID = c.Users, c.Groups, max(o.LastID, c.LastID)
	o.Shares, o.UIDs, o.GIDs = writableCopy(o.Shares), writableCopy(o.UIDs), writableCopy(o.GIDs)
	maps.Copy(o.Shares, c.Shares)
	for _, u := range c.Users {
		o.UIDs[u.UID] = u.Name
	}
	for _, g := range c.Groups {
		o.GIDs[g.GID] = g.Name
	}
	return o
}

func writableCopy[K comparable, V any](m map[K]V) map[K]V {
	out := map[K]V{}
	maps.Copy(out, m)
	return out
}

// UsuallyChosen reports whether an ID is in the range that a cluster uses up first. Accounts with other
// IDs were numbered by an administrator, and have the same numbers on the NFS clients.
func UsuallyChosen(id uint32) bool { return id >= FirstChosenID && id < GuestID }

// Conflict is an account that would get the files of another account.
type Conflict struct {
	Group bool   `json:"group,omitempty"`
	Name  string `json:"name"`
	ID    uint32 `json:"id"`
	// Recorded is the name that the volume has for ID, or "" if the name is unknown.
	Recorded string `json:"recorded,omitempty"`
}

// Conflicts is a list of conflicts, in the order of Owners.Conflicts.
type Conflicts []Conflict

// Conflicts returns the accounts of c whose IDs belong to other accounts on the volume.
func (o *Owners) Conflicts(c *Catalog) (out Conflicts) {
	for _, u := range Sorted(c.Users) {
		if name, ok := o.UIDs[u.UID]; ok && name != u.Name {
			out = append(out, Conflict{Name: u.Name, ID: u.UID, Recorded: name})
		}
	}
	for _, g := range Sorted(c.Groups) {
		if name, ok := o.GIDs[g.GID]; ok && name != g.Name {
			out = append(out, Conflict{Group: true, Name: g.Name, ID: g.GID, Recorded: name})
		}
	}
	return out
}

// Noun returns the command group of the account.
func (c Conflict) Noun() string {
	if c.Group {
		return "share group"
	}
	return "share user"
}

// String describes the conflict.
func (c Conflict) String() string {
	if c.Recorded == "" {
		return fmt.Sprintf("%s %s would get the files with ID %d, whose owner is not recorded", c.Noun(), c.Name, c.ID)
	}
	return fmt.Sprintf("%s %s would get the files of %.32s (ID %d)", c.Noun(), c.Name, c.Recorded, c.ID)
}

// String describes the first conflicts.
func (list Conflicts) String() string {
	const shown = 20
	var parts []string
	for _, c := range list[:min(shown, len(list))] {
		parts = append(parts, c.String())
	}
	if len(list) > shown {
		parts = append(parts, fmt.Sprintf("%d more accounts have conflicts", len(list)-shown))
	}
	return strings.Join(parts, "; ")
}

// Token returns the value of the parameter accept_owners that accepts exactly these conflicts.
func (list Conflicts) Token() string {
	h := sha256.New()
	for _, c := range list {
		fmt.Fprintf(h, "%t %q %d %q\n", c.Group, c.Name, c.ID, c.Recorded)
	}
	return fmt.Sprintf("%.6x", h.Sum(nil))
}
