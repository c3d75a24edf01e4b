package supportbundle

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

// publicKeys lists the keys of the configuration file whose values may leave the node. The value of every
// other key is masked, so neither a command nor a mistyped key can leak a secret.
var publicKeys = strings.Fields(`
	name data_dir run_dir profile
	listen.advertise listen.advertise_alt listen.api listen.raft listen.gossip listen.iscsi listen.replica
	listen.locks listen.web listen.arbiter
	roles.storage roles.host roles.voter roles.witness
	storage.dir storage.cache storage.keep_deleted storage.warn_percent storage.activity_log_gib storage.extent_hint
	iscsi.initiator_name iscsi.iqn_prefix iscsi.nop_interval iscsi.nop_timeout
	fence.agent_dirs fence.assume_no_pause fence.hold_out
	watchdog.device watchdog.timeout sbd.devices
	qdisk.device qdisk.min_score qdisk.heuristic.score qdisk.heuristic.interval qdisk.heuristic.tko
	lease.ttl lease.t_orphan lease.renew
	web.idle web.session web.user log.level log.format priority.nice priority.rr`)

// readConfig returns the settings of the configuration file, without its comments. It does not validate
// them, because an invalid file is worth reporting too.
func readConfig(path string) ([]byte, error) {
	text, err := textfile.ReadText(path, textfile.MaxConfig)
	if err != nil {
		return nil, err
	}
	if config.IsClusterConf([]byte(text)) {
		return nil, fmt.Errorf("%s is left out, because a cluster.conf can contain passwords", path)
	}
	var settings map[string]any
	if _, err := toml.Decode(text, &settings); err != nil {
		syntax, _ := errors.AsType[toml.ParseError](err) // the message may quote a secret
		return nil, fmt.Errorf("%s is left out, because line %d is not valid TOML", path, syntax.Position.Line)
	}
	return toml.Marshal(public("", settings))
}

// public returns the value of a key with everything masked that publicKeys does not list.
func public(key string, value any) any {
	switch v := value.(type) {
	case map[string]any:
		for name, item := range v {
			v[name] = public(strings.TrimPrefix(key+"."+name, "."), item)
		}
		return v
	case []map[string]any:
		for _, table := range v {
			public(key, table)
		}
		return v
	case []any:
		for i, item := range v {
			v[i] = public(key, item)
		}
		return v
	}
	text, isText := value.(string)
	switch {
	case !slices.Contains(publicKeys, key) && value != "":
		return redact.Mask
	case isText: // a URL is invalid in every public key, but may have been given by mistake
		return redact.Address(redact.Text(text))
	}
	return value
}
