package resource

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// mask returns text without the secrets of the resource.
func (r placed) mask(text string) string {
	return supervisor.NewMasker(secret.Values(r.Resource)).Mask(text)
}

// MaskerOf returns a Masker for all secrets of an open configuration.
func MaskerOf(s *service.Spec) supervisor.Masker {
	var secrets []string
	for _, r := range ordered(s.Resources, "") {
		secrets = append(secrets, secret.Values(r.Resource)...)
	}
	return supervisor.NewMasker(secrets)
}

// hiding returns the environment for an action whose output must not show the resource's secrets.
func (r placed) hiding(env []string) []string {
	return supervisor.Hiding(env, secret.Values(r.Resource))
}

// CheckSecrets returns an error if an open configuration declares a parameter secret that the
// cluster has to interpret, or to pass as an argument of a process.
func CheckSecrets(s *service.Spec) error {
	for _, r := range ordered(s.Resources, "") {
		_, isAgent := agentOf(r.Type)
		_, isDatabase := databaseOf(r)
		for _, key := range r.Secret {
			if secret.Identifies(key) || key == "options" && r.Mounts() || !isAgent && (!isDatabase || interpreted(key)) {
				return fmt.Errorf("service %s: %s: parameter %.64q cannot be secret, "+
					"because the cluster itself uses its value: give it with --set",
					s.Name, label(r), key)
			}
		}
	}
	return nil
}

// interpreted reports whether the node reads a parameter of a database.
func interpreted(key string) bool {
	name, _ := settingOf(key)
	return shapesData(key) ||
		slices.Contains(slices.Concat(ownParameters, accountBlockers, readOnlySettings, ownedSettings,
			[]string{"init-file", "bind-address", "name-resolve"}), name) ||
		slices.ContainsFunc(flushSettings, func(f flushSetting) bool { return f.name == name }) ||
		slices.ContainsFunc(pathSettings, func(p pathSetting) bool { return p.name == name })
}

// optionFileDir keeps files in memory, and only their owner can replace them. The directory of the
// server's socket would be unsafe, because the server reads its options as root.
const optionFileDir = "/dev/shm"

var optionEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`)

// writeSecretOptions stores the secret options in a private file, because every user can read the
// arguments of a process. The caller calls remove when the server has started.
func (l *launch) writeSecretOptions() (remove func(), err error) {
	options := optionsOf(l.placed, true)
	if len(options) == 0 {
		return func() {}, nil
	}
	var text strings.Builder
	if config := l.Params["config"]; config != "" { // the server takes only one additional file
		if _, err := os.Stat(config); err != nil { // the server would skip a missing include
			return nil, err
		}
		fmt.Fprintf(&text, "!include %s\n", config)
	}
	text.WriteString("[mysqld]\n")
	for _, option := range options {
		name, value, _ := strings.Cut(strings.TrimPrefix(option, "--"), "=")
		fmt.Fprintf(&text, "%s=\"%s\"\n", name, optionEscapes.Replace(value))
	}
	f, err := os.CreateTemp(optionFileDir, "blockhouse-*.cnf")
	if err != nil {
		return nil, fmt.Errorf("store the secret options: %w", err)
	}
	remove = func() { _ = os.Remove(f.Name()) } // only this user can read the file
	_, err = f.WriteString(text.String())
	if err = errors.Join(err, f.Close()); err != nil {
		remove()
		return nil, fmt.Errorf("store the secret options: %w", err)
	}
	l.optionFile = f.Name()
	return remove, nil
}

// smbPassword matches the password in the options of mount.cifs(8), where a comma is written twice.
var smbPassword = regexp.MustCompile(`,pass(?:word)?=((?:[^,]|,,)+)`)

// mountOptions returns the options and the environment for mount(8). The password of an SMB share
// moves into the environment, where other users cannot read it.
func mountOptions(r placed) (options string, env []string) {
	options, env = r.Params["options"], r.hiding([]string{"PATH=" + path, "LC_ALL=C"})
	all := smbPassword.FindAllStringSubmatch(","+options, -1)
	if all == nil || !strings.HasPrefix(r.Params["device"], "//") {
		return options, env
	}
	return strings.TrimPrefix(smbPassword.ReplaceAllString(","+options, ""), ","),
		append(env, "PASSWD="+strings.ReplaceAll(all[len(all)-1][1], ",,", ","))
}
