"""A fake of iptables."""

from kvraft.layers.flannel.iptables import RuleError

RAW = ("raw", "PREROUTING")


class Tables:
    """`rules` are those of the NAT chain."""

    def __init__(self):
        self.rules: list[str] = []
        self.chains = {("filter", "FORWARD"): [], RAW: []}
        self.changes = 0
        self.busy = False

    async def call(self, program, *words, given=""):
        if self.busy:
            raise RuleError(f"{program}: 4")
        if program == "iptables":
            _, table, _, chain = words
            listed = (f"-A {chain} {rule}" for rule in self._chain(table, chain))
            return "\n".join([f"-P {chain} ACCEPT", *listed])
        assert words == ("--noflush",)
        table, *lines, commit = given.splitlines()
        assert (table[0], commit) == ("*", "COMMIT")
        for line in lines:
            command, chain, rule = line.split(" ", 2)
            rules = self._chain(table[1:], chain)
            if command == "-D":
                rules.remove(rule)
            elif command == "-A":
                rules.append(rule)
            else:
                position, _, rule = rule.partition(" ")
                rules.insert(int(position) - 1, rule)
            self.changes += 1
        return ""

    def _chain(self, *name):
        chains = {("nat", "POSTROUTING"): self.rules, **self.chains}
        if name not in chains:
            raise RuleError("iptables: No chain/target/match by that name.")
        return chains[name]
