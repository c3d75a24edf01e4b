// Package targetname decides which iSCSI targets a user's name refers to. Case does not matter.
package targetname

import "strings"

// Matches reports whether name is the whole iqn, or a suffix of it that follows a colon or a dot.
// Several targets can match: db matches both of the targets that were created as db and prod.db.
func Matches(name, iqn string) bool {
	rest, found := strings.CutSuffix(strings.ToLower(iqn), strings.ToLower(name))
	return found && (rest == "" || strings.HasSuffix(rest, ":") || strings.HasSuffix(rest, "."))
}

// CreatedAs reports whether name is the whole iqn, or the short name from which the cluster generated it.
func CreatedAs(name, cluster, iqn string) bool {
	return strings.EqualFold(name, iqn) || strings.HasSuffix(strings.ToLower(iqn), strings.ToLower(":"+cluster+"."+name))
}
