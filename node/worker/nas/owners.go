package nas

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// This file keeps an account from getting the files of another account (SAFETY §8.20).

const (
	ownersFile = nasconf.StateDir + "/owners.json"
	// maxStateFile limits what the server reads, because an operator can write the volume.
	maxStateFile = 8 << 20
)

// ownerGuard compares each configuration with the volume's record.
type ownerGuard struct {
	record nasconf.Owners
	stored string // the content of ownersFile
	// previous is the last configuration that was compared, or nil.
	previous *nasconf.Config
	// reassigned has the accounts to which an administrator has given an ID while the server was running.
	reassigned map[nasconf.Conflict]bool
}

// conflicts returns the conflicts of a configuration, unless accepted is their token.
func (g *ownerGuard) conflicts(c *nasconf.Config, accepted string) nasconf.Conflicts {
	found, reassigned := g.record.Conflicts(&c.Catalog), map[nasconf.Conflict]bool{}
	if before := g.previous; before != nil {
		known := g.record.Conflicts(&before.Catalog)
		for _, x := range found {
			chosenByCluster := before.LastID < x.ID && x.ID <= c.LastID && x.ID >= nasconf.FirstChosenID
			reassigned[x] = g.reassigned[x] || !chosenByCluster && !slices.Contains(known, x)
		}
	}
	g.previous, g.reassigned = c, reassigned
	found = slices.DeleteFunc(found, func(x nasconf.Conflict) bool { return reassigned[x] })
	if found.Token() == accepted {
		return nil
	}
	return found
}

// admit returns the configuration to apply in place of a new one. During a conflict, a server that has
// shares keeps its configuration, and any other server gets no shares.
func (s *server) admit(c nasconf.Config) (nasconf.Config, error) {
	if s.owners.previous == nil {
		if err := s.owners.read(&c); err != nil {
			return c, fmt.Errorf("read the owners of the volume: %w", err)
		}
	}
	s.status.Conflicts, s.ownersErr = s.owners.conflicts(&c, s.AcceptOwners), nil
	if len(c.Shares) == 0 { // the record stays as it is, because its accounts may still be imported
		return c, nil
	}
	if len(s.status.Conflicts) == 0 {
		s.owners.record = s.owners.record.With(&c)
		return c, nil
	}
	admitted, consequence := c, "no share is served"
	admitted.Shares = nil
	if len(s.config.Shares) > 0 {
		admitted, consequence = s.config, "the server keeps its previous shares and users"
		admitted.Version, admitted.Snapshots = c.Version, c.Snapshots
	}
	accept := advice.Run("service edit %s --set nas:accept_owners=%s", nasconf.Sorted(c.Shares)[0].Service, s.status.Conflicts.Token())
	s.ownersErr = fmt.Errorf("%s: %s; remove those accounts and create them again, or give them the files with %s",
		consequence, s.status.Conflicts, accept)
	return admitted, nil
}

// read reads the volume's record. Without a valid record, it collects the IDs that are in use. These
// belong to the accounts of c only if the service already has shares, as after an upgrade.
func (g *ownerGuard) read(c *nasconf.Config) error {
	text, err := readStateFile(ownersFile)
	missing := errors.Is(err, os.ErrNotExist)
	if err != nil && !missing {
		return err
	}
	if !missing && json.Unmarshal(text, &g.record) == nil {
		g.stored = string(text)
		return nil
	}
	if g.record, err = findOwners(); err == nil && missing && len(c.Shares) > 0 {
		g.record = g.record.With(c)
	}
	return err
}

func readStateFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxStateFile))
}

var aclEntry = regexp.MustCompile(`([ug]):([0-9]+):`)

// findOwners returns a record without names. It has the users that own files, and the users and groups
// that a share allows, if a cluster may have chosen their IDs.
func findOwners() (nasconf.Owners, error) {
	o := nasconf.Owners{UIDs: map[uint32]string{}, GIDs: map[uint32]string{}}
	add := func(ids map[uint32]string, id uint32) {
		if nasconf.UsuallyChosen(id) {
			ids[id], o.LastID = "", max(o.LastID, id)
		}
	}
	users, err := quotas(userQuota)
	for id := range users {
		add(o.UIDs, realOwner(id))
	}
	dirs, _ := filepath.Glob(nasconf.SharesDir + "/*") // the pattern is valid
	acl := make([]byte, 16<<10)
	for _, dir := range dirs {
		n, _ := unix.Lgetxattr(dir, legacyACLAttribute, acl) // a directory that was never shared has no attribute
		for _, m := range aclEntry.FindAllStringSubmatch(string(acl[:max(0, n)]), -1) {
			id, _ := strconv.ParseUint(m[2], 10, 32) // the result for a larger number is not in the range
			if m[1] == "u" {
				add(o.UIDs, uint32(id))
			} else {
				add(o.GIDs, uint32(id))
			}
		}
	}
	return o, err
}

// store writes the record if it has changed.
func (g *ownerGuard) store() error {
	text, _ := json.Marshal(g.record) // strings and numbers always marshal
	if string(text) == g.stored {
		return nil
	}
	if err := durable.WriteFile(ownersFile, text, 0o600); err != nil {
		return fmt.Errorf("record the owners on the volume: %w", err)
	}
	g.stored = string(text)
	return nil
}

// report returns the record for the status. Its LastID also covers the users of NFS clients that have
// files but no account.
func (g *ownerGuard) report(users map[uint32]quota) *nasconf.Owners {
	o := g.record
	for id := range users {
		if uid := realOwner(id); nasconf.UsuallyChosen(uid) {
			o.LastID = max(o.LastID, uid)
		}
	}
	return &o
}

// realOwner returns the user to whom the files of an ID belong, even while that user is suspended.
func realOwner(id uint32) uint32 {
	if uid, suspended := nasacl.SuspendedUser(id); suspended {
		return uid
	}
	return id
}
