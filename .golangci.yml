# golangci-lint v2; run it with `make lint`. Each rule says why it is there.
version: "2"

run:
  # No test of `make check` has the tags bench and s3, so only the linter compiles those files.
  build-tags: [mutations, invariants, bench, s3]
  allow-parallel-runners: true
  # There is no timeout, because it would include the compilation of every package and its tests.

linters:
  default: none
  enable:
    - depguard      # imports that pure cores and product code must not have
    - errcheck
    - errorlint     # errors are wrapped with %w and compared with errors.Is and errors.As
    - forbidigo     # pure cores use no clock and no randomness, and the product uses the shared mechanisms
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
      # test/layers checks the import layers.
      rules:
        no-tests-in-the-product:
          list-mode: lax
          files: ["!$test", "!${base-path}/test/**"]
          deny:
            - {pkg: testing$, desc: "testing registers flags and assertions in the product; helpers for tests live in packages named XXXtest, in internal/testkit and in test/"}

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
            - "${base-path}/internal/shareddisk/fsrecord/**"
            - "${base-path}/block/replica/core/**"
            - "${base-path}/node/core/status/**"
            - "${base-path}/node/core/placement/**"
            - "${base-path}/service/plan/**"
            - "${base-path}/service/reconcile/**"
          deny:
            # Package net is allowed, because net.Buffers and net.SplitHostPort are pure.
            # forbidigo refuses its functions that use the network.
            - {pkg: net/http,    desc: &purewhy "a pure core uses no sockets, files, processes or randomness, so that every node and simulation computes the same result"}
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
            - {pkg: log$, desc: "log with go.uber.org/zap"}
            - {pkg: log/slog, desc: "log with go.uber.org/zap"}
            - {pkg: io/ioutil, desc: "use os and io"}
            - {pkg: github.com/pkg/errors, desc: "use fmt.Errorf with %w"}

    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|Tick|NewTimer|NewTicker)$
          msg: a pure core receives the time as an argument; its caller reads the clock
        - pattern: ^net\.(Dial|Listen|Lookup|Resolve|Interface|File|Pipe|.*\.(Dial|Listen|Lookup))
          msg: a pure core opens no sockets; its caller provides the connection
        - pattern: ^rand\.
          pkg: ^(math/rand(/v2)?|crypto/rand)$
          msg: a pure core takes random values as data, so that every replica and every replay computes the same
        # The exclusions below find these rules by the package in their message.
        - pattern: ^(exec\.Command(Context)?|os\.StartProcess|syscall\.(ForkExec|StartProcess))$
          msg: start subprocesses with internal/system/run
        - pattern: ^(unix|syscall)\.(Flock|FcntlFlock)$
          msg: lock files with internal/files/filelock
        - pattern: ^(os(\.Root)?|unix|syscall)\.Rename(at2?)?$
          msg: replace and move files with internal/files/durable
        - pattern: ^(net\.ListenUnix|(unix|syscall)\.GetsockoptUcred)$
          msg: listen on Unix sockets and identify their peers with internal/network/sockname

    errcheck:
      # Nothing can be done about a failed write to a terminal or a response, and closing
      # a connection only repeats the error of its reader or writer. Files are not listed,
      # because their Close can report lost data.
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
        - (*github.com/blockhouse-san/blockhouse/node/ipc.Conn).Close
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
      - path-except: ^(scsi|iscsi|isns/wire|dlm/core|dlm/wire|gfs/ondisk|membership/fsm|block/replica/core|node/core/(status|placement)|service/(plan|reconcile))/
        linters: [forbidigo]
        text: a pure core
      - path: _test\.go$
        linters: [forbidigo]
      # The raw calls are for the package that wraps them, for the helpers of tests, and for the
      # tools of the Makefile.
      - {path: ^internal/system/run/, linters: [forbidigo], text: with internal/system/run}
      - {path: ^internal/files/filelock/, linters: [forbidigo], text: with internal/files/filelock}
      - {path: ^internal/files/durable/, linters: [forbidigo], text: with internal/files/durable}
      - {path: ^internal/network/sockname/, linters: [forbidigo], text: with internal/network/sockname}
      - path: (^|/)[a-z]*test/|^internal/(test|cmd/)
        linters: [forbidigo]
        text: with internal/
      # A test reads a closed file's content, not Close's error.
      - path: _test\.go$|^test/|(^|/)internal/test|(^|/)[a-z]+test/
        linters: [errcheck]
        text: \.(Close|Remove|RemoveAll|Kill|Wait)
      # A deferred Close runs after the outcome is known. Code that writes a file must
      # close it explicitly and check the error.
      - linters: [errcheck]
        source: ^\s*defer \w+(\.\w+)*\.Close\(\)
      # HashiCorp's libraries require a *log.Logger.
      - path: ^membership/(raftlog|gossip)/
        linters: [depguard]
        text: import 'log'
      - path: _test\.go$
        linters: [revive]
        text: exported|package-comments
      # These methods are documented by the interfaces that they implement.
      - linters: [revive]
        text: exported method \w+\.(Decode|Encode|FSMKind|ReadAt|WriteAt|Flush|Unmap|WriteZeroes|Discard|Extents|Info|Size|Topology|Close|Len|Less|Swap|MarshalText|UnmarshalText|MarshalJSON|UnmarshalJSON)\b
      - linters: [revive]
        text: should have its own declaration
      # These packages print the exact messages of the tools that they replace.
      - path: ^(gfs/mkfs|cli/(tgt|cman|gfs))/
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
