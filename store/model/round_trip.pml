/*
 * Raft in which followers commit, and vouch for their leader. docs/design/round-trips.md has the
 * argument; `cargo xtask model-check` runs spin on it.
 *
 * A leader only appends, so each term has one growing log, and a member's log is a prefix of one of
 * those. An entry that was sent once can be received at any later time, or never: that stands for
 * loss, delay and duplicates. Announcements arrive at once, and a follower commits as soon as it
 * may, because that shows clients the most. It may also get the entry much later, which stands for
 * a late announcement. A leader learns of acknowledgements at any later time.
 *
 * Sets of members are bit masks. The parameters are:
 *
 * MEMBERS, TERMS, ENTRIES  The size of the search. The last term ends with its election.
 * FIRST, SECOND, THIRD     The voters, or 0 for no further change. Other members are learners.
 * PARENT                   Which of FIRST and SECOND changes to THIRD.
 * MIXED                    Whether any leader may also change voters as release 0.5.0 does.
 * OLDER                    The members whose release neither announces nor commits.
 * SLOW_DISKS               Whether a follower's sync is a step of its own, as a leader's always is.
 * COMMIT_BOUNDS            Whether followers narrow a read index, and restart at any time.
 * BUG                      The bug to plant, or 0.
 */

/* Bugs in commits. */
#define ANNOUNCED_BEFORE_SYNC     1
#define COMMIT_BEFORE_SYNC        2
#define COMMIT_EARLIER_TERM       3
#define COMMIT_AFTER_VOTE         4
#define LEARNER_COMMITS           5
#define LEARNER_ANNOUNCES         6
#define ANY_CONFIGURATION         7
#define EARLIER_CONFIGURATION     8

/* Bugs in changes of voters. */
#define ANY_CHANGE_IS_DIRECT      9
#define CHANGE_DURING_CHANGE      10
#define CHANGE_BEFORE_OWN_COMMIT  11

/* Bugs in reads. */
#define READ_AT_COMMIT_INDEX      12
#define READ_FORGETS_DEMOTED      13
#define ANY_TERM_VOUCHES          14
#define ANY_PAIR_VOUCHES          15

/* Bugs in commit bounds. */
#define BOUND_BELOW_COMMIT        16
#define BOUND_BELOW_ANNOUNCEMENT  17
#define BOUND_BEFORE_ANNOUNCEMENT 18
#define BOUND_OF_OTHER_TERM       19
#define BOUND_OF_OTHER_FOLLOWER   20
#define BOUND_FROM_BEFORE_READ    21

#define min(a, b) ((a) < (b) -> (a) : (b))
#define max(a, b) ((a) > (b) -> (a) : (b))
#define has(set, m) (((set) >> (m)) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))
#define is_majority(set, of) (2 * size((set) & (of)) > size(of))

/* A configuration is a set of voters. A joint one has the outgoing voters in its upper byte. */
#define joint(from, to) ((from) << 8 | (to))
#define outgoing(c) ((c) >> 8)
#define incoming(c) ((c) & 255)
#define voters(c) (outgoing(c) | incoming(c))
#define is_quorum(set, c) \
    (is_majority(set, incoming(c)) && (outgoing(c) == 0 || is_majority(set, outgoing(c))))

/* Two majorities must meet if they need more of the common voters than there are. */
#define common_needed(a, b) max(0, size(a) / 2 + 1 - size((a) & ~(b)))
#define quorums_intersect(a, b) (common_needed(a, b) + common_needed(b, a) > size((a) & (b)))

typedef Term {
    byte entry[ENTRIES + 1];   /* The term of each entry. Index 0 precedes the log. */
    short config[ENTRIES + 1]; /* The configuration from that entry on. */
    byte length;
    byte known;                /* Its leader's commit index, at least the term's first entry. */
    byte committed;            /* The last entry that its leader could know to be committed. */
    byte announced[MEMBERS];   /* As the leader records it. */
    byte told[MEMBERS];        /* As the follower has it, while it may act on it. */
    byte acked[MEMBERS];
}

typedef Member {
    byte vote;
    byte last;                 /* The term of its last entry, whose log it has a prefix of. */
    byte length;
    byte synced;
    bool leads;
    byte bound_term;           /* The newest term that has announced to this process, or 0. */
    byte bound;
}

typedef Read {
    byte term;                 /* Of the leader that it asks, or 0 if there is no read. */
    byte floor;                /* What it must see. */
    byte witnesses;            /* Who can still confirm that leader. */
    byte known;                /* The parts of its read index. */
    byte announced[MEMBERS];
}

Term terms[TERMS + 1];
Member members[MEMBERS];
Read reading;
byte newest;

/* The last entry that any member has committed, and so may have shown to a client. */
byte shown_term, shown;

hidden byte i, k, common, set, f, announcer, read_index, wins;
hidden short config;

#define me members[m]
#define mine terms[me.vote]
#define my_config terms[me.last].config[me.length]
#define holds_shown(t) (terms[t].entry[shown] == shown_term)
#define is_three(c) (outgoing(c) == 0 && size(c) == 3)
#define may_announce(c) \
    ((is_three(c) && (has(c, m) || BUG == LEARNER_ANNOUNCES)) || BUG == ANY_CONFIGURATION)
#define is_audience(v, c) \
    (v != m && !has(OLDER, v) && (has(voters(c), v) || BUG == LEARNER_COMMITS))
#define follows(v, t) (members[v].vote <= t || BUG == COMMIT_AFTER_VOTE)

/* Sets `common` to the length of the prefix that a member shares with the log of term t. */
inline compare(member, t) {
    common = 0;
    for (i : 1 .. member.length) {
        common = (terms[member.last].entry[i] == terms[t].entry[i] -> i : common)
    }
}

/* Safety of writes: a committed entry is in the log of every later leader. */
inline commit(t, index) {
    for (i : t .. newest) {
        assert(terms[i].entry[index] == terms[t].entry[index])
    }
    if
    :: index > shown -> assert(holds_shown(t)); shown = index; shown_term = terms[t].entry[index]
    :: else -> assert(terms[shown_term].entry[index] == terms[t].entry[index])
    fi;
    terms[t].committed = max(terms[t].committed, index)
}

/* The leader m tells how far its log is durable. */
inline announce() {
    k = (BUG == ANNOUNCED_BEFORE_SYNC -> me.length : me.synced);
    config = (BUG == EARLIER_CONFIGURATION -> FIRST : my_config);
    if
    :: me.leads && !has(OLDER, m) && mine.entry[k] == me.vote && may_announce(config) ->
        for (f : 0 .. MEMBERS - 1) {
            if
            :: is_audience(f, config) -> mine.announced[f] = k; receive(members[f])
            :: else
            fi
        }
    :: else
    fi
}

/* An earlier process may have committed all that this leader has announced before. */
inline receive(member) {
    mine.told[f] = (follows(f, me.vote) -> k : mine.told[f]);
    if
    :: COMMIT_BOUNDS && member.bound_term < me.vote ->
        member.bound_term = me.vote;
        member.bound = (BUG == BOUND_BELOW_ANNOUNCEMENT -> 0 : k)
    :: else
    fi
}

/* Each follower commits what both its leader and itself have on disk. */
inline commit_announced() {
    for (f : 0 .. MEMBERS - 1) {
        for (announcer : 1 .. members[f].vote) {
            if
            :: terms[announcer].told[f] > 0 && follows(f, announcer) ->
                compare(members[f], announcer);
                k = min(common, terms[announcer].told[f]);
                k = (BUG == COMMIT_BEFORE_SYNC -> k : min(k, members[f].synced));
                if
                :: terms[announcer].entry[k] == announcer || BUG == COMMIT_EARLIER_TERM ->
                    raise_bound(members[f]);
                    commit(announcer, k)
                :: else
                fi
            :: else -> terms[announcer].told[f] = 0
            fi
        }
    }
}

inline raise_bound(member) {
    if
    :: member.bound_term == announcer && BUG != BOUND_BELOW_COMMIT ->
        member.bound = max(member.bound, k)
    :: else
    fi
}

#define has_bound(v, t) (members[v].vote <= t && (members[v].bound_term == t \
    || (members[v].bound_term == 0 && BUG == BOUND_BEFORE_ANNOUNCEMENT) \
    || (members[v].bound_term != 0 && BUG == BOUND_OF_OTHER_TERM)))

/*
 * A follower gives its bound in a request for a read index or in the answer to a heartbeat, at any
 * time after the read began. The lowest is the worst, so the read takes every one.
 */
inline narrow() {
    for (f : 0 .. MEMBERS - 1) {
        for (i : 0 .. MEMBERS - 1) {
            if
            :: has_bound(f, reading.term) && (i == f || BUG == BOUND_OF_OTHER_FOLLOWER) ->
                reading.announced[i] = min(reading.announced[i], members[f].bound)
            :: else
            fi
        }

        k = members[f].bound_term;
        if
        :: BUG == BOUND_FROM_BEFORE_READ ->
            terms[k].announced[f] = min(terms[k].announced[f], members[f].bound)
        :: else
        fi
    }
}

inline compute_read_index() {
    read_index = reading.known;
    for (i : 0 .. MEMBERS - 1) {
        read_index = max(read_index, reading.announced[i])
    }
}

inline forget_read() {
    reading.term = 0;
    reading.floor = 0;
    reading.witnesses = 0;
    reading.known = 0;
    for (i : 0 .. MEMBERS - 1) {
        reading.announced[i] = 0
    }
}

#define keep_if(field, condition) field = (condition -> field : 0)

/* The first entry of term t whose acknowledgements can still tell its leader something. */
#define first_open(t) (min(terms[t].known, terms[t].committed) + 1)

/* Forgetting what has no further effect keeps the number of states down. */
inline forget() {
    set = 0;
    for (i : 0 .. MEMBERS - 1) {
        set = set | (members[i].leads << members[i].vote)
    }

    for (k : 1 .. newest) {
        for (i : 0 .. MEMBERS - 1) {
            keep_if(terms[k].told[i], terms[k].told[i] > terms[k].committed);
            keep_if(terms[k].announced[i], has(set, k) && terms[k].announced[i] > terms[k].known);
            keep_if(terms[k].acked[i], has(set, k) && terms[k].acked[i] >= first_open(k))
        }
        keep_if(terms[k].known, has(set, k));
        keep_if(terms[k].committed, has(set, k))
    }

    if
    :: reading.term != 0 && !has(set, reading.term) -> forget_read()
    :: else
    fi
}

/* Ends every step. */
inline settle() {
    announce();
    if
    :: COMMIT_BOUNDS -> narrow()
    :: else
    fi;
    commit_announced();
    forget()
}

/* A configuration is in force from the moment that it is appended. */
inline append(next_config) {
    mine.config[me.length + 1] = next_config;
    me.length++;
    mine.entry[me.length] = me.vote;
    mine.length = me.length;
    me.last = me.vote
}

/* A vote is written to the same log as the entries, so its sync covers them. */
inline adopt(voter, t) {
    members[voter].vote = t;
    members[voter].leads = false;
    members[voter].synced = members[voter].length
}

inline sync() {
    me.synced++;
    mine.acked[m] = (terms[me.last].entry[me.synced] == me.vote -> me.synced : 0)
}

#define grants(voter) \
    (voter.last < me.last || (voter.last == me.last && voter.length <= me.length))

/* A demoted voter may not know that the change is committed, and campaigns without counting. */
#define may_campaign has(voters(my_config) | (my_config == THIRD -> PARENT : FIRST), m)

/* Voters that stay are alike, so member 0 stands for them in the first election. */
#define stays(v) (has(FIRST, v) && (SECOND == 0 || has(SECOND, v)) && (THIRD == 0 || has(THIRD, v)))
#define is_alike_to_first (newest == 0 && m > 0 && OLDER == 0 && stays(0) && stays(m))

inline elect() {
    newest++;
    for (i : 0 .. MEMBERS - 1) {
        if
        :: has(electors, i) -> adopt(i, newest)
        :: else
        fi
    }

    for (i : 0 .. me.length) {
        mine.entry[i] = terms[me.last].entry[i];
        mine.config[i] = terms[me.last].config[i]
    }
    assert(holds_shown(newest));

    /* The last leader need not act: its election alone shows a lost entry or a stale read. */
    if
    :: newest < TERMS ->
        me.leads = true;
        append(my_config);
        mine.known = me.length;
        mine.committed = shown
    :: else
    fi;
    settle()
}

/*
 * Advances to the next quorum that would elect m, or to 0. Further electors add nothing: anybody
 * may adopt the term afterwards.
 */
inline next_electors() {
    config = my_config;
    do
    :: electors = (electors + 1) % (1 << MEMBERS);
        wins = has(electors, m) && is_quorum(electors, config);
        for (i : 0 .. (wins -> MEMBERS - 1 : -1)) {
            wins = wins && (i == m || !has(electors, i) ||
                (grants(members[i]) && !is_quorum(electors & ~(1 << i), config)))
        }
        if
        :: wins || electors == 0 -> break
        :: else
        fi
    od;
    skip
}

proctype candidate(byte m) {
    byte electors;
end: do
    :: atomic {
        newest < TERMS && (me.length < ENTRIES || newest == TERMS - 1) &&
            may_campaign && !is_alike_to_first ->
        do
        :: d_step { next_electors() }
            if
            :: electors == 0 -> break
            :: d_step { electors != 0 -> elect(); electors = 0 } break
            :: electors != 0
            fi
        od
    }
    od
}

/*
 * A leader is taken to know of a commit as soon as any member has made it. That includes a
 * configuration which a follower has committed by itself, in this term or before it was elected.
 */
#define is_config_committed \
    (mine.config[mine.committed] == my_config || BUG == CHANGE_DURING_CHANGE)
#define has_own_commit (mine.entry[mine.committed] == me.vote || BUG == CHANGE_BEFORE_OWN_COMMIT)
#define has_room (me.leads && me.length < ENTRIES)

/* A leader does not demote itself: it transfers leadership. */
#define may_change(from, to) (has_room && has(to, m) && my_config == from && is_config_committed)
#define is_direct(from, to) (quorums_intersect(from, to) || BUG == ANY_CHANGE_IS_DIRECT)

/* Release 0.5.0 always takes the joint step, and its openraft waits for no commit of the term. */
proctype change(byte m; byte from; byte to; bool direct) {
end: do
    :: d_step {
        direct && may_change(from, to) && has_own_commit ->
        append(to);
        settle()
    }

    :: d_step {
        may_change(from, to) && (MIXED || (!direct && has_own_commit)) ->
        append(joint(from, to));
        settle()
    }

    /* Any leader completes a joint configuration, even one that demotes it. */
    :: d_step {
        has_room && my_config == joint(from, to) && is_config_committed &&
            (MIXED || has_own_commit) ->
        append(to);
        settle()
    }
    od
}

#define is_vouched_for (((is_three(my_config) && has(my_config, m)) || BUG == ANY_PAIR_VOUCHES) \
    && (reading.witnesses & voters(my_config) & ~(1 << m)) != 0)

proctype leader(byte m) {
end: do
    /* A write. Where voters change, later leaders' own entries stand for their writes. */
    :: d_step { has_room && (SECOND == 0 || me.vote == 1) -> append(my_config); settle() }

    /* The same announcement again, which is the lowest that a new process can get. */
    :: d_step { COMMIT_BOUNDS && me.leads -> settle() }

    /* Raft's own rule. */
    :: d_step {
        me.leads && first_open(me.vote) <= me.length ->
        config = my_config;
        for (k : mine.known .. me.length) {
            set = 0;
            for (i : 0 .. MEMBERS - 1) {
                set = set | ((mine.acked[i] >= k) << i)
            }
            if
            :: is_quorum(set, config) -> commit(me.vote, k); mine.known = k
            :: else
            fi
        }
        forget()
    }

    /*
     * A read begins. Votes only rise, so a member that vouches, or answers a heartbeat, at any time
     * from now on is among the witnesses. The commit index and the announcements only rise too, so
     * the read takes them now. One that cannot fail any more need not be followed.
     */
    :: d_step {
        me.leads && reading.term == 0 && (mine.known < shown || newest > me.vote) ->
        reading.term = me.vote;
        for (i : 0 .. MEMBERS - 1) {
            reading.witnesses = reading.witnesses |
                ((members[i].vote <= me.vote || BUG == ANY_TERM_VOUCHES) << i)
        }

        if
        :: newest > me.vote -> reading.floor = ENTRIES + 1
        :: else ->
            reading.floor = shown;
            reading.known = mine.known;
            for (i : 0 .. MEMBERS - 1) {
                reading.announced[i] = (BUG == READ_AT_COMMIT_INDEX ||
                    (BUG == READ_FORGETS_DEMOTED && !has(voters(my_config), i))
                    -> 0 : mine.announced[i])
            }
        fi;

        compute_read_index();
        if
        :: COMMIT_BOUNDS -> narrow()
        :: !COMMIT_BOUNDS && read_index >= reading.floor -> forget_read()
        :: else
        fi;
        skip
    }

    /*
     * Safety of reads: a confirmed index covers all that was shown before the read. No index does
     * if a successor had been elected.
     */
    :: d_step {
        me.leads && me.vote == reading.term &&
            (is_vouched_for || is_quorum(reading.witnesses, my_config)) ->
        compute_read_index();
        assert(read_index >= reading.floor)
    }
    od
}

proctype follower(byte m; byte t) {
end: do
    /* Takes the next entry, in place of any that conflict. */
    :: d_step {
        t <= newest && (me.vote < t ||
            (me.vote == t && !me.leads && (me.last != t || me.length < mine.length))) ->
        if
        :: me.vote < t -> adopt(m, t)
        :: else
        fi;

        compare(me, t);
        if
        :: common < terms[t].length ->
            me.synced = min(me.synced, common);
            me.length = common + 1;
            me.last = terms[t].entry[me.length];
            if
            :: !SLOW_DISKS -> sync()
            :: else
            fi
        :: else
        fi;
        settle()
    }
    od
}

/* The new process knows neither the announcements nor what its predecessor has committed. */
inline restart() {
    me.bound_term = 0;
    me.bound = 0;
    for (k : 1 .. newest) {
        terms[k].told[m] = 0
    }
}

proctype machine(byte m) {
end: do
    :: d_step { me.synced < me.length -> sync(); settle() }

    :: d_step { me.bound_term != 0 && !me.leads -> restart(); settle() }

    /* A power loss. A leader does not resume its term. */
    :: d_step {
        me.synced < me.length ->
        me.leads = false;
        me.length = me.synced;
        me.last = terms[me.last].entry[me.length];
        if
        :: COMMIT_BOUNDS -> restart()
        :: else
        fi;
        settle()
    }
    od
}

init {
    byte m, t;
    atomic {
        terms[0].config[0] = FIRST;
        for (m : 0 .. MEMBERS - 1) {
            run leader(m);
            run machine(m);
            for (t : 1 .. TERMS - 1) {
                run follower(m, t)
            }
            run candidate(m);

            if
            :: SECOND != 0 -> run change(m, FIRST, SECOND, is_direct(FIRST, SECOND))
            :: else
            fi;
            if
            :: THIRD != 0 -> run change(m, PARENT, THIRD, is_direct(PARENT, THIRD))
            :: else
            fi
        }
    }
}
