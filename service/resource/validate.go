package resource

import (
	"cmp"
	"context"
	"encoding/xml"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Limits of a new configuration.
const (
	maxResources = 100
	maxParams    = 200
	maxValue     = 16 << 10
	maxTotal     = 256 << 10 // bytes in all parameters of a service
)

// nativeParams are the parameters of the types that accept a fixed set.
var nativeParams = map[string][]string{
	"ip": {"address", "interface"},
	"nas": {"directory", "address", "interface", "gateway", "nfs3", "versions", "accept_owners", "accept_restore",
		"client_groups"},
	"script": {"path"},
	"volume": {"volume", "mkfs", "shared", "directory", "options"},
	"fs":     {"directory", "device", "volume", "fstype", "options", "mkfs", "shared"},
}

// CheckNew is like Check, with stricter rules for a service that is being added or edited. Services
// that an earlier release has stored may break these rules, and still start.
func CheckNew(s *service.Spec) error {
	all := ordered(s.Resources, "")
	if len(all) > maxResources {
		return fmt.Errorf("service %s has %d resources; the limit is %d", s.Name, len(all), maxResources)
	}
	total := 0
	for i, r := range all {
		if err := cmp.Or(checkParams(r), checkOverlap(r, all[:i])); err != nil {
			return fmt.Errorf("service %s: %s: %w", s.Name, label(r), err)
		}
		for key, value := range r.Params {
			total += len(key) + len(value)
		}
	}
	if total > maxTotal {
		return fmt.Errorf("service %s: its parameters have %d bytes in total; the limit is %d", s.Name, total, maxTotal)
	}
	return cmp.Or(Check(s), checkNAS(s), Unsafe(s))
}

func checkParams(r placed) error {
	if len(r.Params) > maxParams {
		return fmt.Errorf("it has %d parameters; the limit is %d", len(r.Params), maxParams)
	}
	for _, key := range slices.Sorted(maps.Keys(r.Params)) {
		if value := r.Params[key]; len(key)+len(value) > maxValue || strings.ContainsRune(value, 0) {
			return fmt.Errorf("parameter %.64q is longer than %d bytes, or contains a NUL", key, maxValue)
		}
		if known := nativeParams[r.Type]; known != nil && !slices.Contains(known, key) {
			return fmt.Errorf("unknown parameter %q: must be one of %s", key, strings.Join(known, ", "))
		}
	}
	if err := mountopt.CheckContexts(r.Params["options"]); err != nil && (r.Type == "fs" || r.Type == "volume") {
		return err
	}
	if address := r.Params["address"]; r.Type == "ip" && strings.Contains(address, "/") {
		if _, err := netip.ParsePrefix(address); err != nil {
			return fmt.Errorf("invalid address %q: must look like 192.0.2.50/24 or 2001:db8::50/64", address)
		}
	}
	return nil
}

// checkOverlap returns an error if a resource would repeat or hide one that starts before it.
func checkOverlap(r placed, earlier []placed) error {
	address, err := addressOf(r)
	for _, e := range earlier {
		if dir := mountPointOf(r); dir != "" && isUnder(mountPointOf(e), dir) {
			return fmt.Errorf("its mount on %s would hide %s, which is mounted first", dir, mountPointOf(e))
		}
		if other, _ := addressOf(e); r.hasAddress() && e.hasAddress() && err == nil && other == address {
			return fmt.Errorf("%s has the same address", label(e))
		}
	}
	return nil
}

// metadata is the part of an OCF agent's metadata that describes its parameters and actions.
type metadata struct {
	Parameters []struct {
		Name     string `xml:"name,attr"`
		Required string `xml:"required,attr"`
		Content  struct {
			Default string `xml:"default,attr"`
		} `xml:"content"`
	} `xml:"parameters>parameter"`
	Actions []action `xml:"actions>action"`
}

// action is an action that an agent's metadata advertises.
type action struct {
	Name string `xml:"name,attr"`
}

// CheckAgents compares the parameters of a service's OCF agents with their metadata on this node.
// It accepts an agent that is missing here or does not describe its parameters.
//
// It also runs validate-all, but only for an agent that needs nothing to be started first. Agents
// look for their files and bind their addresses, which other resources may provide.
func (m *Machine) CheckAgents(ctx context.Context, s *service.Spec) error {
	for i, r := range ordered(s.Resources, "") {
		standsAlone := i == 0 && len(s.Requires()) == 0
		a, ok := agentOf(r.Type)
		if !ok {
			continue
		}
		j := job{placed: r, service: s.Name, supervisor: Direct{}}
		out, err := j.supervisor.Run(ctx, actionTime, a.env(m, j, "meta-data", actionTime), a.file(m), "meta-data")
		start := strings.Index(out.Output, "<resource-agent") // skips the XML encoding declaration
		var doc metadata
		if err != nil || start < 0 || xml.Unmarshal([]byte(out.Output[start:]), &doc) != nil || len(doc.Parameters) == 0 {
			continue
		}
		if err = doc.check(r); err == nil && standsAlone && slices.Contains(doc.Actions, action{"validate-all"}) {
			err = a.validate(ctx, m, j)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", label(r), err)
		}
	}
	return nil
}

// validate returns an error if the agent rejects its parameters. Other failures of validate-all
// describe the node, and are left to the start.
func (a agent) validate(ctx context.Context, m *Machine, j job) error {
	const invalidArguments, notConfigured = 2, 6
	r, err := j.supervisor.Run(ctx, validationTime, a.env(m, j, "validate-all", validationTime), a.file(m), "validate-all")
	if r.Exit != invalidArguments && r.Exit != notConfigured {
		return nil
	}
	return outcome("validate-all", r, err)
}

func (doc *metadata) check(r placed) error {
	var known []string
	for _, p := range doc.Parameters {
		known = append(known, p.Name)
	}
	for _, key := range slices.Sorted(maps.Keys(r.Params)) {
		// The shell library of the agents reads the parameters with these prefixes.
		common := strings.HasPrefix(key, "CRM_meta_") || strings.HasPrefix(key, "trace_") || key == checkLevel
		if !common && !slices.Contains(known, key) {
			return fmt.Errorf("the agent has no parameter %q; it has %s. "+
				"Give a value that contains a comma with --set %s:KEY=VALUE",
				key, strings.Join(known, ", "), r.Name)
		}
	}
	for _, p := range doc.Parameters {
		if _, given := r.Params[p.Name]; !given && p.Content.Default == "" && (p.Required == "1" || p.Required == "true") {
			return fmt.Errorf("the agent requires the parameter %q", p.Name)
		}
	}
	return nil
}

// NeedsEditFormat reports whether a service has a parameter that release 0.2.0 cannot apply.
//
// Deprecated: Every supported cluster format has these parameters.
func NeedsEditFormat(s *service.Spec) bool {
	for _, r := range ordered(s.Resources, "") {
		if r.Type == "ip" && r.Params["interface"] != "" {
			return true
		}
		_, isDatabase := databaseOf(r)
		for _, value := range r.Params {
			if isDatabase && strings.HasSuffix(value, "\n") {
				return true
			}
		}
	}
	return s.IsNAS() || slices.ContainsFunc(AddressesOf(s), netip.Addr.Is6)
}
