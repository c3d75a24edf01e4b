// Package secret identifies, masks and seals the secret parameters of services.
//
// A configuration has two forms. In the open form, Params has the clear values, and
// Resource.Secret lists only those secret parameters that Evident does not recognize. In the sealed
// form, which the Raft log stores, Params has Mask in place of each secret, Resource.Secret lists
// all secret parameters, and Spec.Sealed has their encrypted values.
//
// No function modifies its arguments.
package secret

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/redact"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Mask is shown in place of a secret.
const Mask = redact.Mask

var (
	// secretName and publicName classify a parameter of an agent. publicName matches one that only
	// refers to a secret, such as password_file.
	secretName = regexp.MustCompile(`passw|passphrase|secret|token|community|api_?key|(private|access)_key|(^|_)(pass|pwd)$`)
	publicName = regexp.MustCompile(`_(file|path|dir|script|empty)$`)
	// secretOption is narrower, because a database has many options such as default_password_lifetime.
	secretOption = regexp.MustCompile(`(password|passwd|passphrase|_pwd|secret|token|(secret|access)_key|filekey|sst_auth)$`)
	// plainWord matches a name, a number, a path, an address or a list of them.
	plainWord = regexp.MustCompile(`^[\pL\w./:,+*\[\]-]*$`)
	// optionOrURL matches the plain words that can still contain a secret, such as -pSECRET.
	optionOrURL = regexp.MustCompile(`^--?[A-Za-z]|://`)
	// publicOption matches the name of an option of a mount or an export.
	publicOption = regexp.MustCompile(`^[a-z][a-z0-9_.-]*$`)
	// credentialOption matches the name of such an option if its value may be a secret.
	credentialOption = regexp.MustCompile(`pass|pw|secret|token|key|auth`)
)

// identifying are the parameters by which the cluster recognizes disks, addresses and programs.
// Every node must be able to compare them, so they are never secret.
var identifying = []string{"address", "device", "directory", "fstype", "ip", "path", "shared", "unit", "volume"}

// Identifies reports whether the cluster itself depends on the value of a parameter.
func Identifies(key string) bool { return slices.Contains(identifying, key) }

// Evident reports whether the name or the value of a parameter shows that it may hold a secret. kind
// is the type of its resource.
//
// A stored configuration has such a parameter in cleartext, even next to sealed ones, if the release
// that stored it did not recognize the parameter.
func Evident(kind, key, value string) bool {
	name := strings.ReplaceAll(strings.ToLower(key), "-", "_")
	switch {
	case value == "" || Identifies(key):
		return false
	case len(redact.Passwords(value)) > 0, strings.HasPrefix(kind, "ocf:") && !isPlain(name, value):
		return true
	case kind == "mariadb" || kind == "mysql":
		return secretOption.MatchString(name) && !strings.HasSuffix(name, "expired_password")
	}
	return secretName.MatchString(name) && !publicName.MatchString(name)
}

// isPlain reports whether the value of an agent's parameter is too simple to contain a secret among other
// text. An agent passes any other value to a program, which may take a secret in any syntax.
func isPlain(name, value string) bool {
	isWord := func(s string) bool { return plainWord.MatchString(s) && !optionOrURL.MatchString(s) }
	if name != "options" {
		return isWord(value)
	}
	for option := range strings.SplitSeq(value, ",") {
		key, setting, assigns := strings.Cut(option, "=")
		if !isWord(key) || assigns && (!isWord(setting) || !publicOption.MatchString(key) || credentialOption.MatchString(key)) {
			return false
		}
	}
	return true
}

// Names returns the sorted names of the secret parameters of a resource.
func Names(r *service.Resource) (names []string) {
	for key, value := range r.Params {
		if value != "" && slices.Contains(r.Secret, key) || Evident(r.Type, key, value) {
			names = append(names, key)
		}
	}
	slices.Sort(names)
	return names
}

// Values returns the texts that must not appear in the output of a resource: its secret
// parameters, and the passwords inside them.
func Values(r *service.Resource) (values []string) {
	for _, key := range Names(r) {
		values = append(append(values, r.Params[key]), redact.Passwords(r.Params[key])...)
	}
	return values
}

// each calls visit for every resource of a tree.
func each(tree []service.Resource, visit func(r *service.Resource)) {
	for i := range tree {
		visit(&tree[i])
		each(tree[i].Children, visit)
	}
}

// rewritten returns a copy of a configuration in which change has modified every resource.
func rewritten(spec *service.Spec, change func(r *service.Resource)) service.Spec {
	out := *spec
	out.Resources = slices.Clone(spec.Resources)
	each(out.Resources, func(r *service.Resource) {
		r.Params, r.Secret, r.Children = maps.Clone(r.Params), slices.Clone(r.Secret), slices.Clone(r.Children)
		change(r)
	})
	return out
}

// tidy reduces r.Secret to its open form.
func tidy(r *service.Resource) {
	var declared []string
	for _, key := range Names(r) {
		if !Evident(r.Type, key, r.Params[key]) {
			declared = append(declared, key)
		}
	}
	r.Secret = declared
}

// Masked returns a configuration of either form with Mask in place of every secret.
func Masked(spec *service.Spec) service.Spec {
	return rewritten(spec, func(r *service.Resource) {
		r.Secret = Names(r)
		for _, key := range r.Secret {
			r.Params[key] = Mask
		}
	})
}

// List returns the secret parameters of a service as RESOURCE:KEY.
func List(spec *service.Spec) (names []string) {
	each(spec.Resources, func(r *service.Resource) {
		for _, key := range Names(r) {
			names = append(names, id(r, key))
		}
	})
	return names
}

// id names a parameter within its service. The name of a resource has no colon.
func id(r *service.Resource, key string) string { return r.Name + ":" + key }

// clearValues returns the secrets that a configuration has in cleartext, by id.
func clearValues(spec *service.Spec) map[string]string {
	values := map[string]string{}
	each(spec.Resources, func(r *service.Resource) {
		for _, key := range Names(r) {
			if r.Params[key] != Mask {
				values[id(r, key)] = r.Params[key]
			}
		}
	})
	return values
}

// InClear reports whether a configuration has a secret that is not masked.
func InClear(spec *service.Spec) bool { return len(clearValues(spec)) > 0 }

// Inherit returns the open form of a new configuration. old is the open form of the present one,
// or nil. A parameter that is secret in old stays secret, and keeps its value if spec has Mask for
// it. Inherit returns an error for a masked secret that old does not have.
func Inherit(spec, old *service.Spec) (_ service.Spec, err error) {
	before := map[string]*service.Resource{}
	if old != nil {
		each(old.Resources, func(r *service.Resource) { before[r.Type+":"+r.Name] = r })
	}
	out := rewritten(spec, func(r *service.Resource) {
		var known []string
		if was := before[r.Type+":"+r.Name]; was != nil {
			known, r.Secret = Names(was), append(r.Secret, was.Secret...)
			for _, key := range known {
				if r.Params[key] == Mask {
					r.Params[key] = was.Params[key]
				}
			}
		}
		for _, key := range Names(r) {
			if r.Params[key] == Mask && !slices.Contains(known, key) {
				err = fmt.Errorf("parameter %s is masked (%s), and the cluster does not have its value: "+
					"give the real value", id(r, key), Mask)
			}
		}
		tidy(r)
	})
	return out, err
}
