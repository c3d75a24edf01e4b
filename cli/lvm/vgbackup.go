package lvm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// namedGroups returns the groups that the arguments name, or all groups that this host may see if
// there are no arguments. It prints an error for each argument that names nothing.
func (r *run) namedGroups(inv *groups.Inventory) (named []*groups.Group) {
	for _, g := range inv.Groups {
		if r.listsGroup(g) && (len(r.args) == 0 ||
			slices.ContainsFunc(r.args, func(a string) bool { return namesGroup(a, &row{g: g}) })) {
			named = append(named, g)
		}
	}
	for _, a := range r.args {
		r.failed = !r.checkArgument(inv, "vg", a) || r.failed
	}
	return named
}

func vgck(r *run) error {
	inv, err := r.scan(true)
	if err != nil {
		return err
	}
	var names []string
	for _, g := range r.namedGroups(inv) {
		if g.Is(meta.Exported) {
			if len(r.args) > 0 {
				r.printError(errExported(g.Name))
				r.failed = true
			}
			continue
		}
		names = append(names, g.ID.String())
		r.warnAboutGroup(g)
		bad := g.Err != nil || len(g.Stale)+len(g.Damaged)+len(g.Missing) > 0 || g.Shrunk() != nil
		if err := g.Group.Check(); err != nil {
			r.printError(err)
			bad = true
		}
		r.failed = r.failed || bad && !r.has("updatemetadata")
	}
	if err := inv.Close(); err != nil || !r.has("updatemetadata") || r.failed {
		return err
	}
	return r.each(names, func(vg string) error {
		return r.host.Edit(r.ctx, vg, groups.What{Repair: true, Always: true}, func(*groups.Change) error { return nil })
	})
}

func vgcfgbackup(r *run) (err error) {
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, inv.Close()) }()
	named, paths := r.namedGroups(inv), []string{}
	for _, g := range named {
		path, err := r.backupPath(g)
		if err != nil {
			return err
		}
		if slices.Contains(paths, path) {
			return fmt.Errorf("two volume groups would be saved to %s: specify one volume group, "+
				"or use %%s in --file as a placeholder for the group name", path)
		}
		paths = append(paths, path)
	}
	for i, g := range named {
		if !r.host.Test {
			if err := durable.WriteFile(paths[i], g.Backup(r.origin()), 0o600); err != nil {
				return err
			}
		}
		r.notef("Volume group %q successfully backed up.", g.Name)
	}
	return nil
}

// backupPath returns the file to which vgcfgbackup saves a group.
func (r *run) backupPath(g *groups.Group) (string, error) {
	switch {
	case g.Err != nil:
		return "", g.Err
	case r.has("file"):
		path := strings.ReplaceAll(r.opt("file"), "%s", g.Name)
		if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
			return "", fmt.Errorf("--file %s: it exists and is not a regular file", path)
		}
		return path, nil
	case r.backups.Dir == "":
		return "", errBackupsOff
	case len(g.Missing) > 0:
		return "", fmt.Errorf("volume group %s has missing physical volumes, so its last backup is not overwritten: "+
			"specify another file with --file", g.Name)
	}
	path := r.backups.Path(g.Name)
	return path, os.MkdirAll(filepath.Dir(path), 0o700)
}

var errBackupsOff = errors.New("backups are disabled (backup/backup = 0 in lvm.conf): specify a file with --file")

func (r *run) listBackups(vg string) error {
	l, err := r.backups.List(vg)
	if r.has("file") {
		var s backup.Saved
		s, err = backup.Describe(r.opt("file"))
		l = []backup.Saved{s}
	}
	if err != nil {
		return err
	}
	if len(l) == 0 {
		r.printf("No archives found in %s.", r.backups.Archive)
	}
	for _, s := range l {
		r.printf(" \n  File:\t\t%s\n  VG name:    \t%s\n  Description:\t%s\n  Backup Time:\t%s\n", s.Path, vg,
			s.Description, s.Time.Format(time.ANSIC))
	}
	return nil
}

func vgcfgrestore(r *run) error {
	if len(r.args) != 1 {
		return usagef("specify one volume group")
	}
	vg, err := groupName(r.args[0])
	switch {
	case err != nil:
		return err
	case r.has("list"):
		return r.listBackups(vg)
	case !r.has("file") && r.backups.Dir == "":
		return errBackupsOff
	}
	path := r.backups.Path(vg)
	if r.has("file") {
		path = strings.ReplaceAll(r.opt("file"), "%s", vg)
	}
	g, err := backup.Read(path)
	if err != nil {
		return err
	}
	if g.Name != vg {
		return fmt.Errorf("%s is a backup of volume group %s, not of %s", path, g.Name, vg)
	}
	if err := r.checkBackup(g); err != nil {
		return err
	}
	if err := r.host.Restore(r.ctx, g, func(now *groups.Group) error { return r.mayReplace(now, g) }); err != nil {
		return err
	}
	r.notef("Restored volume group %s.", vg)
	return nil
}

func (r *run) checkBackup(g *meta.Group) error {
	for _, v := range g.LVs {
		if r.activeState(g, v) == 'a' {
			return fmt.Errorf("logical volume %s/%s is active on this host: %s", g.Name, v.Name, helpGroup(g.Name))
		}
		if strings.HasPrefix(segType(v), "thin") && !r.has("force") {
			return fmt.Errorf("volume group %s has thin volumes, and the thin pool's own metadata cannot be "+
				"restored from this backup\n"+
				"next: if the pool has not changed since the backup, repeat this command with --force", g.Name)
		}
	}
	return nil
}

// mayReplace returns an error unless the backup may replace the current version of a group.
func (r *run) mayReplace(now *groups.Group, saved *meta.Group) error {
	var lost []string
	for _, v := range now.LVs {
		// Volumes that the backup leaves unchanged may stay in use, so LUNs keep running during the
		// repair of a label.
		if r.activeState(now.Group, v) == 'a' || !now.SameIn(saved, v) {
			if err := r.checkUnused(now, v, helpGroup(now.Name)); err != nil {
				return err
			}
		}
		if !slices.ContainsFunc(saved.LVs, func(w *meta.LV) bool { return w.ID == v.ID }) {
			lost = append(lost, v.Name)
		}
	}
	if len(lost) > 0 && !r.confirm("The backup does not contain %s, which will be lost. Restore volume group %q",
		strings.Join(lost, ", "), saved.Name) {
		return fmt.Errorf("volume group %q not restored", saved.Name)
	}
	return nil
}
