package verbs

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
)

// addShareFlags adds the flags that set the fields of q. The cluster validates the values.
func addShareFlags(c *cobra.Command, q *api.ShareSettings) {
	f := c.Flags()
	f.Func("nfs", "export over NFS to these `NETWORK:ro|rw[:OPTION]`, or none; the options are no_root_squash, insecure and all_squash[=USER]",
		setList(&q.NFS, "none", parseExport))
	f.BoolFunc("smb", "serve the share over SMB; --smb=false turns that off", setOnce(&q.SMB, strconv.ParseBool))
	f.Func("allow", "admit only these `USER|@GROUP:ro|rw`, or everyone (the default)", setList(&q.Allow, "everyone", parseGrant))
	f.Func("guest", "`ACCESS` of SMB clients without an account: ro, rw or none (the default)", setOnce(&q.Guest, parseGuest))
	f.Func("admins", "let these `USER|@GROUP` take over any file over SMB, or none (the default)", setList(&q.Admins, "none", parseText))
	f.Func("smb-networks", "accept SMB clients only from these `NETWORKS`, or all (the default)",
		setList(&q.SMBNetworks, "all", func(text string) (string, error) { return asNetwork(text), nil }))
	f.BoolFunc("smb-encrypt", "require SMB clients to encrypt; --smb-encrypt=false turns that off", setOnce(&q.SMBEncrypt, strconv.ParseBool))
	f.BoolVar(&q.ReuseFiles, "reuse-files", false, "serve the files that the share's directory had before the share was created")
	f.BoolVar(&q.Convert, "convert", false, "apply --allow to all files of a share from release 0.3.0; each NFS user then needs an account")
	f.Func("quota", "limit the share to this `SIZE`, or none", setOnce(&q.Quota, parseShareQuota))
	f.Func("comment", "`TEXT` that SMB clients show next to the share", setOnce(&q.Comment, parseText))
}

// setOnce returns the setter of a flag that fills an optional field.
func setOnce[T any](field **T, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		if *field != nil {
			return errors.New("the flag is given twice")
		}
		value, err := parse(text)
		*field = &value
		return err
	}
}

// setList returns the setter of a flag that may be repeated and takes comma-separated items. The
// word empty stands for a list without items.
func setList[T any](field **[]T, empty string, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		if *field == nil {
			*field = &[]T{}
		} else if text == empty || len(**field) == 0 {
			return fmt.Errorf("%q cannot be combined with other values", empty)
		}
		if text == empty {
			return nil
		}
		for item := range strings.SplitSeq(text, ",") {
			value, err := parse(item)
			if err != nil {
				return err
			}
			**field = append(**field, value)
		}
		return nil
	}
}

func parseText(text string) (string, error) { return text, nil }

// asNetwork turns an address into the network of that one client, and returns other text unchanged.
func asNetwork(text string) string {
	if _, err := netip.ParseAddr(text); err == nil {
		return text + "/32"
	}
	return text
}

func parseExport(text string) (e api.ShareExport, err error) {
	parts := strings.Split(text, ":")
	if len(parts) < 2 || parts[1] != "ro" && parts[1] != "rw" {
		return e, errors.New("must be an IPv4 network or address with its access, such as 192.0.2.0/24:rw")
	}
	e.Network, e.Access = asNetwork(parts[0]), parts[1]
	for _, option := range parts[2:] {
		before := e
		switch user, named := strings.CutPrefix(option, "all_squash="); {
		case option == "no_root_squash":
			e.NoRootSquash = true
		case option == "insecure":
			e.Insecure = true
		case option == "all_squash":
			e.AllSquash = cmp.Or(e.AllSquash, "nobody")
		case named:
			e.AllSquash = cmp.Or(e.AllSquash, user)
		}
		if e == before {
			return e, fmt.Errorf("invalid or repeated option %q: must be no_root_squash, insecure, all_squash or all_squash=USER", option)
		}
	}
	return e, nil
}

func parseGrant(text string) (g api.ShareGrant, err error) {
	if g.Name, g.Access, _ = strings.Cut(text, ":"); g.Access == "" {
		err = errors.New("must be a user or a group with its access, such as alice:rw or @staff:ro")
	}
	return g, err
}

func parseGuest(text string) (string, error) {
	switch text {
	case "none":
		return "", nil
	case "ro", "rw":
		return text, nil
	}
	return "", errors.New("must be ro, rw or none")
}

func parseShareQuota(text string) (int64, error) {
	var bytes sizeFlag
	if text == "none" {
		return 0, nil
	}
	err := bytes.Set(text)
	return int64(bytes), err
}

func parseAccountID(text string) (uint32, error) {
	id, err := quantity.Integer(text, 0, math.MaxUint32)
	if err != nil {
		return 0, errors.New("must be a numeric ID")
	}
	return uint32(id), nil
}

func formatShareQuota(bytes int64) string { return either(bytes == 0, "none", size.Format(bytes)) }

func formatExports(list []api.ShareExport) string {
	var out []string
	for _, e := range list {
		out = append(out, e.Network+":"+e.Access+either(e.NoRootSquash, ":no_root_squash", "")+
			either(e.Insecure, ":insecure", "")+either(e.AllSquash != "", ":all_squash="+e.AllSquash, ""))
	}
	return cmp.Or(strings.Join(out, ","), "none")
}

func formatGrants(list []api.ShareGrant) string {
	var out []string
	for _, g := range list {
		out = append(out, g.Name+":"+g.Access)
	}
	return cmp.Or(strings.Join(out, ","), "everyone")
}
