/*
 * Raft in which followers commit, and vouch for their leader. docs/design/round-trips.md has the
 * argument; `cargo xtask model-check` runs spin on it.
 *
 * A leader only appends, so each term has one growing log, and a member's log is a prefix of one of
 * those. An entry that was sent once can be received at any later time, or never: that stands for
 * loss, delay and duplicates. Announcements arrive at once, and a follower commits as soon as it
 * may, because that shows clients the most. A leader learns of acknowledgements at any later time.
 *
 * MEMBERS, TERMS and ENTRIES bound the search. BEFORE and AFTER are the voters on both sides of a
 * change of membership, as bit masks; other members are learners. Those in OLDER run a release
 * that neither announces nor commits. BUG plants a bug.
 */

#define ANNOUNCED_BEFORE_SYNC 1
#define COMMIT_BEFORE_SYNC    2
#define COMMIT_EARLIER_TERM   3
#define COMMIT_AFTER_VOTE     4
#define LEARNER_COMMITS       5
#define ANY_CONFIGURATION     6
#define READ_AT_COMMIT_INDEX  7
#define ANY_TERM_VOUCHES      8

/* Configurations. */
#define OLD   0
#define JOINT 1
#define NEW   2

#define min(a, b) ((a) < (b) -> (a) : (b))
#define max(a, b) ((a) > (b) -> (a) : (b))
#define has(set, m) (((set) >> (m)) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))
#define is_majority(set, of) (2 * size((set) & (of)) > size(of))
#define is_quorum(set, c) \
    ((c == NEW || is_majority(set, BEFORE)) && (c == OLD || is_majority(set, AFTER)))
#define voters(c) ((c == NEW -> 0 : BEFORE) | (c == OLD -> 0 : AFTER))

typedef Term {
    byte entry[ENTRIES + 1];  /* The term of each entry. Index 0 precedes the log. */
    byte config[ENTRIES + 1]; /* The configuration from that entry on. */
    byte length;
    byte known;               /* Its leader's commit index, at least the term's first entry. */
    byte announced;
    byte told[MEMBERS];       /* The announcements that were sent. */
    byte acked[MEMBERS];
}

typedef Member {
    byte vote;
    byte last;                /* The term of its last entry, whose log it has a prefix of. */
    byte length;
    byte synced;
    bool leads;
}

Term terms[TERMS + 1];
Member members[MEMBERS];
byte newest;

/* The last entry that any member has committed, and so may have shown to a client. */
byte shown_term, shown;

/* A read: the leader that it will ask, what it must see, and who can still confirm that leader. */
byte read_term, read_floor, read_witnesses;

hidden byte i, k, common, set, f, announcer;

#define me members[m]
#define mine terms[me.vote]
#define my_config terms[me.last].config[me.length]
#define holds_shown(t) (terms[t].entry[shown] == shown_term)
#define is_config_committed (terms[shown_term].config[shown] >= my_config)
#define is_one_of_three (BUG == ANY_CONFIGURATION \
    || (my_config != JOINT && size(voters(my_config)) == 3 && has(voters(my_config), m)))
#define is_audience(v) (!has(OLDER, v) && (has(voters(my_config), v) || BUG == LEARNER_COMMITS))
#define follows(v, t) (members[v].vote <= t || BUG == COMMIT_AFTER_VOTE)
#define read_index(t) \
    (BUG == READ_AT_COMMIT_INDEX -> terms[t].known : max(terms[t].known, terms[t].announced))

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
    fi
}

/* The leader m tells how far its log is durable. */
inline announce() {
    k = (BUG == ANNOUNCED_BEFORE_SYNC -> me.length : me.synced);
    if
    :: me.leads && !has(OLDER, m) && mine.entry[k] == me.vote && is_one_of_three ->
        mine.announced = k;
        for (i : 0 .. MEMBERS - 1) {
            mine.told[i] = (i != m && is_audience(i) && follows(i, me.vote) -> k : mine.told[i])
        }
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
                    commit(announcer, k)
                :: else
                fi
            :: else -> terms[announcer].told[f] = 0
            fi
        }
    }
}

/* Ends every step. Forgetting what only a leader needs keeps the number of states down. */
inline settle() {
    announce();
    commit_announced();

    set = 0;
    for (i : 0 .. MEMBERS - 1) {
        set = set | (members[i].leads << members[i].vote)
    }
    for (k : 1 .. newest) {
        if
        :: !has(set, k) ->
            terms[k].known = 0;
            terms[k].announced = 0;
            for (i : 0 .. MEMBERS - 1) {
                terms[k].acked[i] = 0
            }
        :: else
        fi
    }
    if
    :: !has(set, read_term) -> read_term = 0; read_floor = 0; read_witnesses = 0
    :: else
    fi
}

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

#define grants(v) (v >= MEMBERS || !has(electors, v) || members[v % MEMBERS].last < me.last \
    || (members[v % MEMBERS].last == me.last && members[v % MEMBERS].length <= me.length))

/* Voters that stay are alike, so member 0 stands for them in the first election. */
#define is_alike_to_first (newest == 0 && m > 0 && OLDER == 0 && has(BEFORE & AFTER, m))

proctype election(byte m; byte electors) {
end: do
    :: d_step {
        newest < TERMS && me.length < ENTRIES && !is_alike_to_first &&
            has(voters(my_config), m) && is_quorum(electors, my_config) &&
            grants(0) && grants(1) && grants(2) && grants(3) && grants(4) ->
        newest++;
        for (i : 0 .. MEMBERS - 1) {
            if
            :: has(electors, i) -> adopt(i, newest)
            :: else
            fi
        }

        for (i : 1 .. me.length) {
            mine.entry[i] = terms[me.last].entry[i];
            mine.config[i] = terms[me.last].config[i]
        }
        assert(holds_shown(newest));

        me.leads = true;
        append(my_config);
        mine.known = me.length;
        settle()
    }
    od
}

proctype leader(byte m) {
end: do
    /* A write. During a change of membership, its own entries stand for the writes. */
    :: d_step { me.leads && me.length < ENTRIES && BEFORE == AFTER -> append(my_config); settle() }

    :: d_step {
        me.leads && me.length < ENTRIES &&
            BEFORE != AFTER && my_config != NEW && is_config_committed ->
        append(my_config + 1);
        settle()
    }

    /* Raft's own rule. */
    :: d_step {
        me.leads ->
        for (k : mine.known .. me.length) {
            set = 0;
            for (i : 0 .. MEMBERS - 1) {
                set = set | ((mine.acked[i] >= k) << i)
            }
            if
            :: is_quorum(set, my_config) -> commit(me.vote, k); mine.known = k
            :: else
            fi
        }
        skip
    }

    /*
     * A read begins. Votes only rise, so a member that vouches, or answers a heartbeat, at any time
     * from now on is among the witnesses. A read index only rises too: one that suffices already
     * need not be followed.
     */
    :: d_step {
        me.leads && read_term == 0 && (read_index(me.vote) < shown || shown_term > me.vote) ->
        read_term = me.vote;
        read_floor = (shown_term > me.vote -> ENTRIES + 1 : shown);
        for (i : 0 .. MEMBERS - 1) {
            read_witnesses = read_witnesses |
                ((members[i].vote <= read_term || BUG == ANY_TERM_VOUCHES) << i)
        }
        skip
    }

    /* Safety of reads: a confirmed index covers all that was shown before the read. */
    :: d_step {
        me.leads && me.vote == read_term && is_quorum(read_witnesses, my_config) ->
        assert(read_index(read_term) >= read_floor)
    }
    od
}

proctype follower(byte m; byte t) {
end: do
    /* Takes the next entry, in place of any that conflict. */
    :: d_step {
        t <= newest && (me.vote < t || (me.vote == t && !me.leads)) ->
        if
        :: me.vote < t -> adopt(m, t)
        :: else
        fi

        compare(me, t);
        if
        :: common < terms[t].length ->
            me.synced = min(me.synced, common);
            me.length = common + 1;
            me.last = terms[t].entry[me.length]
        :: else
        fi
        settle()
    }
    od
}

proctype disk(byte m) {
end: do
    :: d_step {
        me.synced < me.length ->
        me.synced++;
        mine.acked[m] = (terms[me.last].entry[me.synced] == me.vote -> me.synced : 0);
        settle()
    }

    /* A power loss. A leader does not resume its term. */
    :: d_step {
        me.synced < me.length ->
        me.leads = false;
        me.length = me.synced;
        me.last = terms[me.last].entry[me.length];
        settle()
    }
    od
}

init {
    byte m, n;
    atomic {
        for (m : 0 .. MEMBERS - 1) {
            run leader(m);
            run disk(m);
            for (n : 1 .. TERMS) {
                run follower(m, n)
            }

            /* Further electors add nothing: anybody may adopt the term afterwards. */
            for (n : 1 .. (1 << MEMBERS) - 1) {
                if
                :: has(n, m) && size(n) >= 2 && size(n) <= MEMBERS / 2 + 1 -> run election(m, n)
                :: else
                fi
            }
        }
    }
}
