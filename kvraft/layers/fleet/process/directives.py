"""Every directive of systemd's unit files, and how the process backend treats it. Pure.

The names are those of systemd.unit(5), systemd.service(5), systemd.exec(5), systemd.kill(5) and
systemd.resource-control(5). This table is authoritative: a unit that uses a rejected directive is
rejected. The manual shows the same table.

Three rules classify a directive. One that decides whether, when or with which privileges a process
runs is supported or rejected. One that only affects speed or accounting is harmless to ignore. A
rejected directive may be set to `no`, which is the behavior anyway.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from kvraft.layers.fleet.unit_file import Option, UnitFile


class Support(StrEnum):
    """How the process backend treats a directive."""

    SUPPORTED = "supported"
    IGNORED = "ignored"
    REJECTED = "rejected"


class Group(NamedTuple):
    """Directives of one section that are treated alike."""

    section: str
    topic: str
    support: Support
    # The names are separated by spaces. A rejected directive is still accepted with a value that
    # has no effect: one of `_FALSE_VALUES`, or one that is listed as in `Name=a|b`.
    names: str
    # `advice` gives an alternative, or a difference from systemd. An ignored directive causes a
    # warning only if it has advice.
    advice: str = ""


_SUPPORTED, _IGNORED, _REJECTED = Support
_USE_SYSTEMD_ADVICE: Final = "select systemd machines with MachineMetadata="

GROUPS: Final = (
    # --- systemd.unit(5)
    Group("Unit", "Description", _SUPPORTED, "Description"),
    Group(
        "Unit",
        "Dependencies",
        _SUPPORTED,
        "Requires Requisite Wants BindsTo BindTo PartOf Conflicts Before After OnFailure "
        "OnSuccess PropagatesStopTo StopPropagatedFrom",
        "within one machine",
    ),
    Group(
        "Unit",
        "Conditions",
        _SUPPORTED,
        "ConditionPathExists ConditionPathExistsGlob ConditionPathIsDirectory "
        "ConditionPathIsSymbolicLink ConditionPathIsMountPoint ConditionPathIsReadWrite "
        "ConditionDirectoryNotEmpty ConditionFileNotEmpty ConditionFileIsExecutable ConditionHost "
        "ConditionArchitecture ConditionKernelCommandLine ConditionEnvironment ConditionUser "
        "ConditionGroup ConditionCPUs ConditionMemory AssertPathExists AssertPathExistsGlob "
        "AssertPathIsDirectory AssertPathIsSymbolicLink AssertPathIsMountPoint "
        "AssertPathIsReadWrite AssertDirectoryNotEmpty AssertFileNotEmpty AssertFileIsExecutable "
        "AssertHost AssertArchitecture AssertKernelCommandLine AssertEnvironment AssertUser "
        "AssertGroup AssertCPUs AssertMemory",
    ),
    Group(
        "Unit",
        "Start limits",
        _SUPPORTED,
        "StartLimitIntervalSec StartLimitInterval StartLimitBurst",
    ),
    Group(
        "Unit",
        "Other conditions",
        _REJECTED,
        "ConditionPathIsEncrypted ConditionPathIsSocket ConditionNeedsUpdate ConditionFirstBoot "
        "ConditionFirmware ConditionVirtualization ConditionKernelVersion ConditionVersion "
        "ConditionKernelModuleLoaded ConditionCredential ConditionSecurity ConditionCapability "
        "ConditionACPower ConditionCPUFeature ConditionControlGroupController ConditionOSRelease "
        "ConditionMemoryPressure ConditionCPUPressure ConditionIOPressure AssertPathIsEncrypted "
        "AssertPathIsSocket AssertNeedsUpdate AssertFirstBoot AssertFirmware AssertVirtualization "
        "AssertKernelVersion AssertVersion AssertKernelModuleLoaded AssertCredential "
        "AssertSecurity AssertCapability AssertACPower AssertCPUFeature "
        "AssertControlGroupController AssertOSRelease AssertMemoryPressure AssertCPUPressure "
        "AssertIOPressure",
        "use ExecCondition=",
    ),
    Group(
        "Unit",
        "Activation control",
        _REJECTED,
        "Upholds StopWhenUnneeded RefuseManualStart RefuseManualStop "
        "OnSuccessJobMode=replace|fail OnFailureJobMode=replace|fail OnFailureIsolate",
        "use fleetctl start and stop",
    ),
    Group(
        "Unit",
        "Shared namespaces",
        _REJECTED,
        "JoinsNamespaceOf",
        "use BindPaths=",
    ),
    Group(
        "Unit",
        "Job timeouts",
        _REJECTED,
        "JobTimeoutSec=0|infinity JobRunningTimeoutSec=0|infinity",
        "use TimeoutStartSec=",
    ),
    Group(
        "Unit",
        "Machine actions",
        _REJECTED,
        "JobTimeoutAction=none FailureAction=none SuccessAction=none StartLimitAction=none",
        _USE_SYSTEMD_ADVICE,
    ),
    Group(
        "Unit",
        "Miscellaneous",
        _IGNORED,
        "Documentation SourcePath DefaultDependencies CollectMode AllowIsolate IgnoreOnIsolate "
        "PropagatesReloadTo PropagateReloadTo ReloadPropagatedFrom PropagateReloadFrom "
        "RequiresMountsFor WantsMountsFor RequiresOverridable "
        "RequisiteOverridable JobTimeoutRebootArgument RebootArgument FailureActionExitStatus "
        "SuccessActionExitStatus SurviveFinalKillSignal",
    ),
    # --- systemd.service(5)
    Group(
        "Service",
        "Commands",
        _SUPPORTED,
        "Type NotifyAccess ExecCondition ExecStartPre ExecStart ExecStartPost ExecStop "
        "ExecStopPost RemainAfterExit PermissionsStartOnly RootDirectoryStartOnly",
        "Type= may be simple, exec, notify, idle or oneshot",
    ),
    Group(
        "Service",
        "Restarts, timeouts",
        _SUPPORTED,
        "Restart RestartSec RestartPreventExitStatus RestartForceExitStatus SuccessExitStatus "
        "TimeoutStartSec TimeoutStopSec TimeoutSec RuntimeMaxSec RuntimeRandomizedExtraSec "
        "StartLimitInterval StartLimitBurst",
    ),
    Group(
        "Service",
        "Sockets, watchdog",
        _REJECTED,
        "Sockets OpenFile USBFunctionDescriptors USBFunctionStrings WatchdogSec=0|infinity "
        "ExitType=main RestartMode=normal",
        _USE_SYSTEMD_ADVICE,
    ),
    Group(
        "Service",
        "Timeout modes",
        _REJECTED,
        "TimeoutStartFailureMode=terminate TimeoutStopFailureMode=terminate",
        "use KillSignal=",
    ),
    Group(
        "Service",
        "Machine actions",
        _REJECTED,
        "StartLimitAction=none FailureAction=none",
        _USE_SYSTEMD_ADVICE,
    ),
    Group(
        "Service",
        "Miscellaneous",
        _IGNORED,
        "ExecReload ExecReloadPost ReloadSignal BusName PIDFile GuessMainPID "
        "NonBlocking FileDescriptorStoreMax FileDescriptorStorePreserve TimeoutAbortSec "
        "RebootArgument RestartSteps RestartMaxDelaySec OOMPolicy RefreshOnReload",
    ),
    # --- systemd.exec(5)
    Group(
        "Service",
        "Process identity",
        _SUPPORTED,
        "User Group SupplementaryGroups WorkingDirectory RootDirectory UMask NoNewPrivileges "
        "CapabilityBoundingSet AmbientCapabilities",
    ),
    Group(
        "Service",
        "Environment, I/O",
        _SUPPORTED,
        "Environment EnvironmentFile PassEnvironment UnsetEnvironment ExecSearchPath "
        "StandardInput StandardOutput StandardError SyslogIdentifier SyslogLevelPrefix "
        "IgnoreSIGPIPE",
        "input must be null or file:",
    ),
    Group(
        "Service",
        "Directories",
        _SUPPORTED,
        "RuntimeDirectory RuntimeDirectoryMode RuntimeDirectoryPreserve StateDirectory "
        "StateDirectoryMode CacheDirectory CacheDirectoryMode LogsDirectory LogsDirectoryMode "
        "ConfigurationDirectory ConfigurationDirectoryMode",
    ),
    Group(
        "Service",
        "Resource limits",
        _SUPPORTED,
        "LimitCPU LimitFSIZE LimitDATA LimitSTACK LimitCORE LimitRSS LimitNOFILE LimitAS "
        "LimitNPROC LimitMEMLOCK LimitSIGPENDING LimitMSGQUEUE LimitNICE LimitRTPRIO LimitRTTIME",
    ),
    Group(
        "Service",
        "Security contexts",
        _REJECTED,
        "DynamicUser PAMName SecureBits SELinuxContext AppArmorProfile "
        "SmackProcessLabel KeyringMode=inherit Personality",
        "create a user and set User=",
    ),
    Group(
        "Service",
        "Filesystem sandboxing",
        _SUPPORTED,
        "MountAPIVFS BindPaths BindReadOnlyPaths TemporaryFileSystem ReadOnlyPaths "
        "ReadOnlyDirectories InaccessiblePaths InaccessibleDirectories PrivateTmp PrivateDevices "
        "PrivateMounts ProtectSystem ProtectHome ProtectKernelTunables ProtectKernelModules "
        "ProtectKernelLogs ProtectControlGroups ProtectClock ReadWritePaths ReadWriteDirectories",
        "requires root; incompatible with RootDirectory=",
    ),
    Group(
        "Service",
        "Images, mounts",
        _REJECTED,
        "RootImage RootImageOptions RootEphemeral RootHash RootHashSignature RootVerity "
        "RootImagePolicy MountImagePolicy ExtensionImagePolicy MountImages ExtensionImages "
        "ExtensionDirectories NoExecPaths MountFlags=shared ProtectProc=default ProcSubset=all "
        "RestrictFileSystems",
        "use User=, RootDirectory= or a container",
    ),
    Group(
        "Service",
        "Other sandboxing",
        _REJECTED,
        "PrivateNetwork NetworkNamespacePath PrivateIPC IPCNamespacePath PrivateUsers PrivatePIDs "
        "PrivateBPF UserNamespacePath ProtectHostname RestrictNamespaces RestrictAddressFamilies "
        "RestrictRealtime RestrictSUIDSGID LockPersonality MemoryDenyWriteExecute "
        "SystemCallFilter SystemCallArchitectures",
        "use User=, CapabilityBoundingSet= or a container",
    ),
    Group(
        "Service",
        "Credentials",
        _REJECTED,
        "LoadCredential LoadCredentialEncrypted SetCredential SetCredentialEncrypted "
        "ImportCredential StandardInputText StandardInputData",
        "use EnvironmentFile= or StandardInput=file:",
    ),
    Group(
        "Service",
        "Scheduling, logging",
        _IGNORED,
        "Nice CPUAffinity OOMScoreAdjust CoredumpFilter TimerSlackNSec IOSchedulingClass "
        "IOSchedulingPriority CPUSchedulingPolicy CPUSchedulingPriority CPUSchedulingResetOnFork "
        "NUMAPolicy NUMAMask MemoryKSM SyslogFacility SyslogLevel LogLevelMax "
        "LogRateLimitIntervalSec LogRateLimitBurst LogExtraFields LogFilterPatterns LogNamespace "
        "LimitLOCKS",
        "the defaults apply",
    ),
    Group(
        "Service",
        "Terminals, cleanup",
        _IGNORED,
        "ExecPaths SystemCallErrorNumber SystemCallLog TTYPath TTYReset TTYVHangup "
        "TTYVTDisallocate TTYRows TTYColumns UtmpIdentifier UtmpMode RemoveIPC TimeoutCleanSec "
        "SetLoginEnvironment",
    ),
    # --- systemd.kill(5)
    Group(
        "Service",
        "Termination",
        _SUPPORTED,
        "KillMode KillSignal SendSIGHUP SendSIGKILL FinalKillSignal",
    ),
    Group("Service", "Restart signals", _IGNORED, "RestartKillSignal WatchdogSignal"),
    # --- systemd.resource-control(5)
    Group(
        "Service",
        "Cgroup limits",
        _IGNORED,
        "Slice Delegate DelegateSubgroup DisableControllers CPUAccounting CPUWeight "
        "StartupCPUWeight CPUShares StartupCPUShares CPUQuota CPUQuotaPeriodSec AllowedCPUs "
        "StartupAllowedCPUs AllowedMemoryNodes StartupAllowedMemoryNodes MemoryAccounting "
        "MemoryMin MemoryLow StartupMemoryLow DefaultMemoryMin DefaultMemoryLow "
        "DefaultStartupMemoryLow MemoryHigh StartupMemoryHigh MemoryMax StartupMemoryMax "
        "MemorySwapMax StartupMemorySwapMax MemoryZSwapMax StartupMemoryZSwapMax "
        "MemoryZSwapWriteback MemoryLimit MemoryPressureWatch MemoryPressureThresholdSec "
        "TasksAccounting TasksMax IOAccounting IOWeight StartupIOWeight IODeviceWeight "
        "IOReadBandwidthMax IOWriteBandwidthMax IOReadIOPSMax IOWriteIOPSMax "
        "IODeviceLatencyTargetSec BlockIOAccounting BlockIOWeight StartupBlockIOWeight "
        "BlockIODeviceWeight BlockIOReadBandwidth BlockIOWriteBandwidth IPAccounting "
        "ManagedOOMSwap ManagedOOMMemoryPressure ManagedOOMMemoryPressureLimit "
        "ManagedOOMMemoryPressureDurationSec ManagedOOMPreference CoredumpReceive",
        "resource use is not limited",
    ),
    Group(
        "Service",
        "Cgroup filters",
        _REJECTED,
        "DeviceAllow DevicePolicy=auto IPAddressAllow IPAddressDeny IPIngressFilterPath "
        "IPEgressFilterPath BPFProgram SocketBindAllow SocketBindDeny RestrictNetworkInterfaces "
        "NFTSet",
        "use a firewall or a container",
    ),
    # --- systemd.unit(5), [Install]
    Group("Install", "Reverse dependencies", _SUPPORTED, "WantedBy RequiredBy"),
    Group("Install", "Automatic restarts", _REJECTED, "UpheldBy", "use Restart="),
    Group("Install", "Enablement", _IGNORED, "Alias Also DefaultInstance"),
)

_FALSE_VALUES: Final = frozenset(("", "no", "n", "0", "false", "f", "off"))
_EXTENSION_PREFIX: Final = "X-"  # sections and directives for other programs


class _Directive(NamedTuple):
    group: Group
    harmless: frozenset[str]


def _index_directives() -> Iterator[tuple[tuple[str, str], _Directive]]:
    for group in GROUPS:
        for word in group.names.split():
            name, _, values = word.partition("=")
            yield (group.section, name), _Directive(group, _FALSE_VALUES | set(values.split("|")))


_DIRECTIVES: Final = dict(_index_directives())
SECTIONS: Final = tuple(dict.fromkeys(group.section for group in GROUPS))


def is_known(option: Option) -> bool:
    """True if systemd has this directive in this section."""
    return option[:2] in _DIRECTIVES


def rejections(file: UnitFile) -> Iterator[str]:
    """Yield an error with advice for each rejected directive of a unit."""
    for option in _effective_options(file):
        known = _DIRECTIVES.get(option[:2])
        if known is None or known.group.support is not _REJECTED:
            continue
        if option.value.lower() not in known.harmless:
            yield (
                f"{option.name}={option.value} in [{option.section}] needs systemd: "
                f"{known.group.advice}"
            )


def ignored_warnings(file: UnitFile) -> Iterator[str]:
    """Yield journal warnings for the ignored directives that make a difference."""
    for section, name in dict.fromkeys(option[:2] for option in file.options):
        if section.startswith(_EXTENSION_PREFIX) or name.startswith(_EXTENSION_PREFIX):
            continue
        known = _DIRECTIVES.get((section, name))
        if section not in SECTIONS:
            yield f"Unknown section '{section}'. Ignoring."
        elif known is None:
            yield f"Unknown key name '{name}' in section '{section}', ignoring."
        elif known.group.support is _IGNORED and known.group.advice:
            yield f"{name}= in [{section}] has no effect without systemd: {known.group.advice}"


def _effective_options(file: UnitFile) -> Iterator[Option]:
    """Yield the last value of each directive: an empty one resets those before it."""
    yield from {option[:2]: option for option in file.options}.values()
