# golangci-lint v2; run it with `make lint`. Each rule says why it is there.
version: "2"

run:
  # Costly assertions are part of every test run, so they are linted too.
  build-tags: [invariants]
  allow-parallel-runners: true
  timeout: 15m

linters:
  default: none
  enable:
    - depguard      # the import layers below
    - errcheck
    - errorlint     # errors rise with %w and are compared with errors.Is and errors.As
    - forbidigo     # no clock and no chance in the pure cores
    - govet
    - ineffassign
    - misspell
    - nolintlint    # an exception names its linter and its reason
    - revive        # exported things are documented
    - staticcheck
    - unconvert
    - unused

  settings:
    depguard:
      # The layers of the tree, lowest first (ARCHITECTURE.md "Layers"):
      #   scsi iscsi */wire dlm/core gfs/ondisk config internal
      #   target initiator multipath export isns block
      #   membership fence
      #   clvm gfs service dlm
      #   cli node      (api and webui stand beside them)
      #   cmd
      # A layer imports the ones before it. test/ may import everything.
      rules:
        leaf:
          list-mode: lax
          files:
            - "${base-path}/scsi/**"
            - "${base-path}/iscsi/**"
            - "${base-path}/isns/wire/**"
            - "${base-path}/dlm/wire/**"
            - "${base-path}/dlm/core/**"
            - "${base-path}/gfs/ondisk/**"
            - "${base-path}/config/**"
            - "${base-path}/internal/**"
          allow:
            - github.com/blockhouse-san/blockhouse/gfs/ondisk
            - github.com/blockhouse-san/blockhouse/dlm/core
            - github.com/blockhouse-san/blockhouse/dlm/wire
            - github.com/blockhouse-san/blockhouse/isns/wire
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/target,     desc: &leafwhy "a codec, a pure core or a small leaf: everyone may import it, so it imports no layer above (ARCHITECTURE.md, Layers)"}
            - {pkg: github.com/blockhouse-san/blockhouse/initiator,  desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/multipath,  desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/isns,       desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/block,      desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/membership, desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/fence,      desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/clvm,       desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/gfs,        desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/service,    desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/dlm,        desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/api,        desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/webui,      desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cli,        desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/node,       desc: *leafwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cmd,        desc: *leafwhy}

        scsi-below-iscsi:
          list-mode: lax
          files: ["${base-path}/scsi/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/iscsi, desc: "SCSI knows no transport: iscsi carries it (RFC 7143 section 4.1)"}

        storage-row:
          list-mode: lax
          files:
            - "${base-path}/target/**"
            - "${base-path}/initiator/**"
            - "${base-path}/multipath/**"
            - "${base-path}/export/**"
            - "${base-path}/isns/**"
            - "${base-path}/block/**"
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/membership, desc: &storagewhy "the storage row knows nothing of the cluster: it asks a small interface that it declares itself (target.Gate), and node supplies it"}
            - {pkg: github.com/blockhouse-san/blockhouse/fence,      desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/clvm,       desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/gfs,        desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/service,    desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/dlm,        desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/api,        desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/webui,      desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cli,        desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/node,       desc: *storagewhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cmd,        desc: *storagewhy}

        block-at-the-bottom:
          list-mode: lax
          files: ["${base-path}/block/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/target,    desc: &blockwhy "a device knows neither who serves it nor who uses it: calls go down, results return"}
            - {pkg: github.com/blockhouse-san/blockhouse/initiator, desc: *blockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/multipath, desc: *blockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/export,    desc: *blockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/isns,      desc: *blockwhy}

        who-is-in-and-who-is-out:
          list-mode: lax
          files:
            - "${base-path}/membership/**"
            - "${base-path}/fence/**"
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/clvm,    desc: &memberwhy "membership and fencing decide before locks, filesystems and services act, so they import none of them; node orders the steps"}
            - {pkg: github.com/blockhouse-san/blockhouse/gfs,     desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/service, desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/dlm,     desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/api,     desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/webui,   desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cli,     desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/node,    desc: *memberwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cmd,     desc: *memberwhy}

        membership-below-fence:
          list-mode: lax
          files: ["${base-path}/membership/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/fence, desc: "membership says who is in; it must not depend on how one is put out"}

        users-of-locks:
          list-mode: lax
          files:
            - "${base-path}/clvm/**"
            - "${base-path}/gfs/**"
            - "${base-path}/service/**"
            - "${base-path}/dlm/**"
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/api,   desc: &lockwhy "handlers and commands sit above: node/control answers the API, cli prints it"}
            - {pkg: github.com/blockhouse-san/blockhouse/webui, desc: *lockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cli,   desc: *lockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/node,  desc: *lockwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/cmd,   desc: *lockwhy}

        locks-below-their-users:
          list-mode: lax
          files: ["${base-path}/dlm/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/clvm,    desc: &dlmwhy "the lock manager serves filesystems, volume groups and services; it knows none of them"}
            - {pkg: github.com/blockhouse-san/blockhouse/gfs,     desc: *dlmwhy}
            - {pkg: github.com/blockhouse-san/blockhouse/service, desc: *dlmwhy}

        filesystem-on-any-device:
          list-mode: lax
          files: ["${base-path}/gfs/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/initiator, desc: &gfswhy "a filesystem tool takes any device; cli opens the one that the user named (file, disk, iscsi://)"}
            - {pkg: github.com/blockhouse-san/blockhouse/target,    desc: *gfswhy}

        api-is-types-and-a-client:
          list-mode: lax
          files: ["${base-path}/api/**", "!${base-path}/api/token/**"] # a token is a certificate, so api/token needs membership/pki
          allow:
            - github.com/blockhouse-san/blockhouse/api
            - github.com/blockhouse-san/blockhouse/config
            - github.com/blockhouse-san/blockhouse/internal
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse, desc: "api is types and a client for cli, webui, node and other people's programs: it drags nothing of ours along"}

        pages-on-top-of-the-api:
          list-mode: lax
          files: ["${base-path}/webui/**"]
          allow:
            - github.com/blockhouse-san/blockhouse/api
            - github.com/blockhouse-san/blockhouse/webui
            - github.com/blockhouse-san/blockhouse/internal
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse, desc: "pages do what the API does and nothing else"}

        commands-through-the-api:
          list-mode: lax
          files: ["${base-path}/cli/**", "${base-path}/cmd/clusteradm/**", "${base-path}/cmd/mkfs-gfs/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "a command asks the daemon through api; only cmd/clusterd wires a node"}

        wiring-below-the-commands:
          list-mode: lax
          files: ["${base-path}/node/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/cli, desc: &nodewhy "the daemon serves commands, it does not contain them"}
            - {pkg: github.com/blockhouse-san/blockhouse/cmd, desc: *nodewhy}

        # Inside node/, lowest first; none of its arrows runs up. Each rule says what a row may
        # import of node/, and the row asks for the rest through an interface or a func.
        #   link peers kernel keys backup selffence strangers web  leaves
        #   host                                            what a part may ask for
        #   identity lease workers                          what is said and heard all the time
        #   status quorum fencer keyring reach whereabouts  parts of every member
        #   placement leader                                parts of the leader
        #   part                                            what a noun brings to the process
        #   admin                                           answers for the nouns of storage
        #   accounts cmanconf disks fences halves joins lockspaces restarts sessions upgrades votes  other nouns, one a package
        #   control                                         the process, and the list of its parts
        #   storage locks                                   processes of their own
        node-leaves:
          list-mode: lax
          files: [
            "${base-path}/node/backup/**", "${base-path}/node/keys/**", "${base-path}/node/kernel/**", "${base-path}/node/link/**",
            "${base-path}/node/peers/**", "${base-path}/node/selffence/**", "${base-path}/node/strangers/**", "${base-path}/node/web/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "it works without a control process around it: what it needs it is given"}

        node-workers-are-processes:
          list-mode: lax
          files: ["${base-path}/node/storage/**", "${base-path}/node/locks/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/storage, github.com/blockhouse-san/blockhouse/node/locks]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "a worker is a process of its own: all that it shares with control is the protocol (node/link)"}

        node-host-knows-no-part:
          list-mode: lax
          files: ["${base-path}/node/host/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "every part imports host: it says what they may ask for, and knows none of them"}

        node-leases-and-workers:
          list-mode: lax
          files: ["${base-path}/node/identity/**", "${base-path}/node/lease/**", "${base-path}/node/workers/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "leases and workers go on while everything above them waits: they are told what to do by funcs"}

        node-status-is-pure:
          list-mode: lax
          files: ["${base-path}/node/status/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/lease,
            github.com/blockhouse-san/blockhouse/node/status]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "status is computed from one picture: control takes it, and nothing here can ask anybody"}

        node-parts-of-members:
          list-mode: lax
          files: [
            "${base-path}/node/quorum/**", "${base-path}/node/fencer/**", "${base-path}/node/keyring/**", "${base-path}/node/reach/**",
            "${base-path}/node/whereabouts/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers,
            github.com/blockhouse-san/blockhouse/node/status, github.com/blockhouse-san/blockhouse/node/quorum,
            github.com/blockhouse-san/blockhouse/node/fencer, github.com/blockhouse-san/blockhouse/node/keyring,
            github.com/blockhouse-san/blockhouse/node/reach, github.com/blockhouse-san/blockhouse/node/whereabouts]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "every member has this part, whether it leads or not; the leader asks it, not the other way round"}

        node-leader-below-control:
          list-mode: lax
          files: ["${base-path}/node/placement/**", "${base-path}/node/leader/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers,
            github.com/blockhouse-san/blockhouse/node/status, github.com/blockhouse-san/blockhouse/node/placement,
            github.com/blockhouse-san/blockhouse/node/leader]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "a part that wants something done by the leader gives it a duty (leader.Needs); the leader knows no part"}

        node-part-knows-no-noun:
          list-mode: lax
          files: ["${base-path}/node/part/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers,
            github.com/blockhouse-san/blockhouse/node/status, github.com/blockhouse-san/blockhouse/node/quorum,
            github.com/blockhouse-san/blockhouse/node/fencer, github.com/blockhouse-san/blockhouse/node/keyring,
            github.com/blockhouse-san/blockhouse/node/reach, github.com/blockhouse-san/blockhouse/node/whereabouts,
            github.com/blockhouse-san/blockhouse/node/placement, github.com/blockhouse-san/blockhouse/node/leader,
            github.com/blockhouse-san/blockhouse/node/part]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "every noun imports part: it says what a noun may bring, and knows none of them"}

        node-admin-below-control:
          list-mode: lax
          files: ["${base-path}/node/admin/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers,
            github.com/blockhouse-san/blockhouse/node/status, github.com/blockhouse-san/blockhouse/node/quorum,
            github.com/blockhouse-san/blockhouse/node/fencer, github.com/blockhouse-san/blockhouse/node/keyring,
            github.com/blockhouse-san/blockhouse/node/reach, github.com/blockhouse-san/blockhouse/node/whereabouts,
            github.com/blockhouse-san/blockhouse/node/placement, github.com/blockhouse-san/blockhouse/node/leader,
            github.com/blockhouse-san/blockhouse/node/part, github.com/blockhouse-san/blockhouse/node/admin]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "a noun asks host.Host and the leader; control lists it (parts.go)"}

        node-nouns-below-control:
          list-mode: lax
          files: [
            "${base-path}/node/access/**",
            "${base-path}/node/accounts/**", "${base-path}/node/cmanconf/**", "${base-path}/node/disks/**", "${base-path}/node/fences/**", "${base-path}/node/halves/**",
            "${base-path}/node/joins/**", "${base-path}/node/lockspaces/**", "${base-path}/node/nameserver/**", "${base-path}/node/restarts/**",
            "${base-path}/node/sessions/**", "${base-path}/node/upgrades/**", "${base-path}/node/votes/**"]
          allow: [
            github.com/blockhouse-san/blockhouse/node/backup, github.com/blockhouse-san/blockhouse/node/keys,
            github.com/blockhouse-san/blockhouse/node/kernel, github.com/blockhouse-san/blockhouse/node/link,
            github.com/blockhouse-san/blockhouse/node/peers, github.com/blockhouse-san/blockhouse/node/selffence,
            github.com/blockhouse-san/blockhouse/node/strangers, github.com/blockhouse-san/blockhouse/node/web,
            github.com/blockhouse-san/blockhouse/node/host, github.com/blockhouse-san/blockhouse/node/identity,
            github.com/blockhouse-san/blockhouse/node/lease, github.com/blockhouse-san/blockhouse/node/workers,
            github.com/blockhouse-san/blockhouse/node/status, github.com/blockhouse-san/blockhouse/node/quorum,
            github.com/blockhouse-san/blockhouse/node/fencer, github.com/blockhouse-san/blockhouse/node/keyring,
            github.com/blockhouse-san/blockhouse/node/reach, github.com/blockhouse-san/blockhouse/node/whereabouts,
            github.com/blockhouse-san/blockhouse/node/placement, github.com/blockhouse-san/blockhouse/node/leader,
            github.com/blockhouse-san/blockhouse/node/part, github.com/blockhouse-san/blockhouse/node/admin, github.com/blockhouse-san/blockhouse/node/accounts,
            github.com/blockhouse-san/blockhouse/node/cmanconf, github.com/blockhouse-san/blockhouse/node/fences,
            github.com/blockhouse-san/blockhouse/node/halves, github.com/blockhouse-san/blockhouse/node/joins,
            github.com/blockhouse-san/blockhouse/node/lockspaces, github.com/blockhouse-san/blockhouse/node/nameserver,
            github.com/blockhouse-san/blockhouse/node/sessions,
            github.com/blockhouse-san/blockhouse/node/votes]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/node, desc: "a noun asks host.Host and the parts below it; control lists it (parts.go)"}

        no-tests-in-the-product:
          list-mode: lax
          files: ["!$test", "!${base-path}/test/**"]
          deny:
            - {pkg: github.com/blockhouse-san/blockhouse/test, desc: "test/ is proof, not product"}
            - {pkg: testing$, desc: "testing registers flags and assertions in the product; helpers for tests live in packages named XXXtest or internal/testXXX, and in test/"}

        pure-cores:
          list-mode: lax
          files:
            - "!$test"
            - "${base-path}/scsi/**"
            - "${base-path}/iscsi/**"
            - "${base-path}/isns/wire/**"
            - "${base-path}/dlm/core/**"
            - "${base-path}/dlm/wire/**"
            - "${base-path}/gfs/ondisk/**"
            - "${base-path}/membership/fsm/**"
            - "${base-path}/block/replica/core/**"
            - "${base-path}/node/status/**"
            - "${base-path}/node/placement/**"
            - "${base-path}/service/plan/**"
            - "${base-path}/service/keep/**"
          deny:
            # net itself is not here: net.Buffers and net.SplitHostPort are pure. Its
            # calls that reach out are forbidden below.
            - {pkg: net/http,    desc: &purewhy "a pure core has no sockets, files, processes or chance: message in, result out, so that every replica, simulation and replay computes the same"}
            - {pkg: os$,         desc: *purewhy}
            - {pkg: os/exec,     desc: *purewhy}
            - {pkg: syscall$,    desc: *purewhy}
            - {pkg: math/rand,   desc: *purewhy}
            - {pkg: crypto/rand, desc: *purewhy}
            - {pkg: golang.org/x/sys, desc: *purewhy}

        third-party:
          list-mode: lax
          files: ["$all"]
          deny:
            - {pkg: log$, desc: "logs are zap fields (go.uber.org/zap); foreign loggers come through one bridge"}
            - {pkg: log/slog, desc: "logs are zap fields (go.uber.org/zap); foreign loggers come through one bridge"}
            - {pkg: io/ioutil, desc: "use os and io"}
            - {pkg: github.com/pkg/errors, desc: "use fmt.Errorf with %w"}

    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|Tick|NewTimer|NewTicker)$
          msg: a pure core takes the time as data or ticks (STYLE.md "Shape of code"); the runner looks at the clock
        - pattern: ^net\.(Dial|Listen|Lookup|Resolve|Interface|File|Pipe|.*\.(Dial|Listen|Lookup))
          msg: a codec has no sockets; the caller brings the connection
        - pattern: ^rand\.
          pkg: ^(math/rand(/v2)?|crypto/rand)$
          msg: a pure core takes random values as data, so that every replica and every replay computes the same

    errcheck:
      # Reports to a terminal or a response: nothing is left to be done when they
      # cannot be written. The closing of connections: the error says what the
      # reader or writer already said. Files are not here: their Close can lose data.
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (net.Conn).Close
        - (*net.TCPConn).Close
        - (*net.UnixConn).Close
        - (*crypto/tls.Conn).Close
        - (net.Listener).Close
        - (*net.TCPListener).Close
        - (*net.UnixListener).Close
        - (io.ReadCloser).Close
        - (*github.com/blockhouse-san/blockhouse/node/link.Conn).Close
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline

    govet:
      enable-all: true
      disable:
        - fieldalignment # order of fields is for readers
        - shadow         # err := in an inner block is how Go is written

    misspell:
      mode: restricted

    nolintlint:
      require-explanation: true
      require-specific: true

    revive:
      enable-default-rules: false
      rules:
        - name: exported
          arguments: [sayRepetitiveInsteadOfStutters]
        - name: package-comments
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-strings
        - name: errorf
        - name: time-naming
        - name: unexported-return
        - name: waitgroup-by-value
        - name: range-val-address
        - name: datarace

    staticcheck:
      checks:
        - all
        - -ST1000 # package comments: revive has the rule, once a package
        - -ST1003 # names of standards keep the standard's spelling
        - -ST1016
        - -ST1020 # comment forms: revive's exported
        - -ST1021
        - -ST1022
        - -QF*    # suggestions for editors, not faults

  exclusions:
    generated: strict
    warn-unused: false
    rules:
      # The clock rules are for the pure cores, and not for their tests.
      - path-except: ^(scsi|iscsi|isns/wire|dlm/core|dlm/wire|gfs/ondisk|membership/fsm|block/replica/core|node/(status|placement)|service/(plan|keep))/
        linters: [forbidigo]
      - path: _test\.go$
        linters: [forbidigo]
      # A test reads a closed file's content, not Close's error.
      - path: _test\.go$|^test/|(^|/)internal/test|(^|/)[a-z]+test/
        linters: [errcheck]
        text: \.(Close|Remove|RemoveAll|Kill|Wait)
      # A deferred Close comes after the outcome is known. Who writes closes in the
      # open and looks.
      - linters: [errcheck]
        source: ^\s*defer \w+(\.\w+)*\.Close\(\)
      # The bridges: hashicorp's libraries want a *log.Logger.
      - path: ^membership/(raftlog|gossip)/
        linters: [depguard]
        text: import 'log'
      - path: _test\.go$
        linters: [revive]
        text: exported|package-comments
      # Methods whose contract stands on the interface that they fulfil: a table of
      # one-liners would only repeat it.
      - linters: [revive]
        text: exported method \w+\.(Decode|Encode|FSMKind|ReadAt|WriteAt|Flush|Unmap|WriteZeroes|Discard|Extents|Info|Size|Topology|Close|Len|Less|Swap|MarshalText|UnmarshalText|MarshalJSON|UnmarshalJSON)\b
      - linters: [revive]
        text: should have its own declaration
      # Messages of the tools that we stand in for, letter by letter.
      - path: ^(gfs/mkfs|cli/(tgt|cman|gfs|dlmtool))/
        linters: [revive, staticcheck]
        text: error-strings|ST1005
      # Packages that exist to help tests.
      - path: (^|/)[a-z]+test/|(^|/)internal/test[a-z]+/
        linters: [depguard]
        text: testing

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable: [gofmt, goimports]
  settings:
    goimports:
      local-prefixes: [github.com/blockhouse-san/blockhouse]
