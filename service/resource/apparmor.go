package resource

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// appArmor has the paths of AppArmor's configuration and of the kernel's list of profiles.
type appArmor struct{ dir, loaded string }

var nodeAppArmor = appArmor{"/etc/apparmor.d", "/sys/kernel/security/apparmor/profiles"}

// enforced returns the file of the profile that the kernel enforces for a server's binary, or "". Distributions
// name a profile after the binary, either with its path or without.
func (a appArmor) enforced(program string) (file string) {
	list, _ := os.ReadFile(a.loaded) // A kernel without AppArmor has no list.
	lines, base := strings.Split(string(list), "\n"), filepath.Base(program)
	if !slices.Contains(lines, base+" (enforce)") && !slices.Contains(lines, program+" (enforce)") {
		return ""
	}
	file = filepath.Join(a.dir, base)
	if _, err := os.Stat(file); err != nil {
		file = filepath.Join(a.dir, strings.ReplaceAll(strings.TrimPrefix(program, "/"), "/", "."))
	}
	return file
}

// localRules returns the file that extends a profile.
func localRules(profile string) string {
	return filepath.Join(filepath.Dir(profile), "local", filepath.Base(profile))
}

// rulesOf returns the text of a profile with its local rules.
func rulesOf(profile string) string {
	packaged, _ := os.ReadFile(profile) // A missing file allows nothing.
	local, _ := os.ReadFile(localRules(profile))
	return string(packaged) + string(local)
}

// appArmorAdvice returns how to let a profile allow a server's files below dir.
func appArmorAdvice(profile, dir string) string {
	return fmt.Sprintf("add %q to %s on every node, then run apparmor_parser -r %s",
		dir+"/** rwk, /run/mysqld/** rwk, /var/log/mysql/** rw,", localRules(profile), profile)
}

// withHint adds advice to the error of a start that a profile may have caused.
func (a appArmor) withHint(err error, program, dir string) error {
	if err == nil || !strings.Contains(err.Error(), "ermission denied") {
		return err
	}
	if profile := a.enforced(program); profile != "" {
		return fmt.Errorf("AppArmor may be denying the server access to its files: %s: %w", appArmorAdvice(profile, dir), err)
	}
	return err
}
