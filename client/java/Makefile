# Short builds are faster without the optimizing compiler and the concurrent garbage collector.
JVM := -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
# Error Prone uses javac's internal packages: https://errorprone.info/docs/installation.
OPENS := $(foreach p,api code comp file main model parser processing tree util,--add-opens=jdk.compiler/com.sun.tools.javac.$(p)=ALL-UNNAMED)
export MAVEN_OPTS += $(JVM) $(OPENS)
MVN := mvn --batch-mode --no-transfer-progress -Pdev
SPRING := $(MVN) -f ../java-spring

.PHONY: check format test test-driver

# The linters run in the compiler, so remove classes that an ordinary build may have left.
check:
	rm -f target/classes/dev/queuebox/*.class
	rm -rf ../java-spring/target/classes
	$(MVN) spotless:check test-compile

format:
	$(MVN) spotless:apply

# Requires QUEUEBOX_TEST_SERVER_BIN. The JDBC tests also require QUEUEBOX_TEST_POSTGRES and
# QUEUEBOX_TEST_MYSQL. A run with a profile compiles nothing: like an application, it uses the
# classes that were built against the declared dependencies with other versions. The Spring Boot
# starter is linted and tested last, because it takes the SDK from the local Maven repository.
test:
	$(MVN) -DargLine="$(JVM)" install
	$(MVN) -DargLine="$(JVM)" -Poldest surefire:test
	$(MVN) -DargLine="$(JVM)" -Pnewest surefire:test
	$(SPRING) -DargLine="$(JVM)" test
	$(SPRING) -DargLine="$(JVM)" -Pnewest surefire:test

# TestDriverTransaction in test/sdk runs this target with a new database.
test-driver:
	$(MVN) -DargLine="$(JVM)" -Dtest=DriverTransaction test-compile surefire:test
