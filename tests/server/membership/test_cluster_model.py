"""Drawn changes of the member list, against a naive model. A restart follows each."""

import random
from dataclasses import replace

from kvstore.api import errors
from kvstore.api.errors import EtcdError
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.storage.backend.memory import MemoryBackend

FOUNDER = MemberInfo(1, "", ("a",))


class Model:
    """Each method returns the error of a change, or makes it."""

    def __init__(self):
        self.members, self.removed, self.tokens = {1: FOUNDER}, set(), []

    def set(self, member, **fields):
        self.members[member] = replace(self.members[member], **fields)

    def owners(self, urls):
        return {i for i, each in self.members.items() if set(urls) & set(each.peer_urls)}

    def learners(self):
        return {i for i, each in self.members.items() if each.is_learner}

    def add(self, info, max_learners):
        if info.id in self.removed:
            return errors.MEMBER_NOT_FOUND
        if info.id in self.members:
            return errors.MEMBER_EXIST
        taken = self.owners(info.peer_urls)
        if taken or (info.is_learner and len(self.learners()) + 1 > max_learners):
            self.removed.add(info.id)
            return errors.PEER_URL_EXIST if taken else errors.TOO_MANY_LEARNERS
        self.members[info.id] = info
        return None

    def remove(self, member):
        if member not in self.members:
            return errors.MEMBER_NOT_FOUND
        if self.members.keys() - self.learners() == {member}:
            return errors.MEMBER_NOT_ENOUGH_STARTED
        del self.members[member]
        self.removed.add(member)
        return None

    def promote(self, member):
        if member not in self.members:
            return errors.MEMBER_NOT_FOUND
        if member not in self.learners():
            return errors.MEMBER_NOT_LEARNER
        return self.set(member, is_learner=False)

    def update(self, member, urls):
        if member not in self.members:
            return errors.MEMBER_NOT_FOUND
        if self.owners(urls) - {member}:
            return errors.PEER_URL_EXIST
        return self.set(member, peer_urls=urls)

    def publish(self, member, name, urls):
        if member in self.members:
            self.set(member, name=name, client_urls=urls)

    def record_dir_incarnation(self, member, dir_incarnation, new):
        info = self.members.get(member)
        if not info or (new and info.name):
            return
        if not info.dir_incarnation or dir_incarnation.number > info.dir_incarnation.number:
            self.set(member, dir_incarnation=dir_incarnation)
            self.tokens.append(dir_incarnation.nonce)


def change(draw):
    member, flag = draw.randint(1, 5), draw.random() < 0.6
    urls = tuple(draw.sample("abcdefghijkl", draw.randint(1, 2)))
    return draw.choice(
        [
            *2 * [("add", MemberInfo(member, "", urls, (), flag), draw.randrange(3))],
            *2
            * [
                (
                    "record_dir_incarnation",
                    member,
                    DirectoryIncarnation(draw.randint(1, 3), draw.randint(5, 7)),
                    flag,
                )
            ],
            ("remove", member),
            ("promote", member),
            ("update", member, urls),
            ("publish", member, draw.choice("xy"), urls),
        ]
    )


def test_the_member_list_follows_the_model_in_memory_and_in_the_backend():
    """CLU-04 to CLU-06, CLU-09, CLU-12, CLU-13, CLU-16."""
    for seed in range(60):
        draw, backend, model = random.Random(seed), MemoryBackend(), Model()
        cluster = Cluster.write(backend, 7, [FOUNDER])
        for _ in range(30):
            method, *arguments = change(draw)
            try:
                status = getattr(cluster, method)(*arguments)
            except EtcdError as error:
                status = error.status
            assert status == getattr(model, method)(*arguments), (seed, method, arguments)
            for each in (cluster, Cluster.load(backend)):
                assert (each.members, each.removed) == (model.members, model.removed), seed
                assert (each.cluster_id, each.first_nonce) == (7, (*model.tokens, 0)[0]), seed
